package cli

import (
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"testing"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/lab"
)

func TestQuorumInDoubt(t *testing.T) {
	// A letter a machine, of which the first is to stop: its member Votes, or has no leader (Alone); it is Silent, Off, or Going.
	for machines, want := range map[string]bool{
		"VSO": true, "SVO": true, "VSS": true,
		"OVS": false, "VVS": false, "ASO": false, "VGO": false, "VSOOO": false,
	} {
		var status lab.Status
		var voters []cluster.Voter
		for i, letter := range machines {
			m := lab.MachineStatus{Name: strconv.Itoa(i), Power: lab.PowerOn, Stopping: letter == 'G'}
			switch letter {
			case 'V', 'A':
				m.Agent = &cluster.NodeStatus{}
			case 'O':
				m.Power = lab.PowerOff
			}
			status.Machines, voters = append(status.Machines, m), append(voters, cluster.Voter{Name: m.Name, Healthy: letter == 'V'})
		}
		if got := inDoubt(status, voters, "0"); got != want {
			t.Errorf("%s: %t", machines, got)
		}
	}
}

// TestInterruptsComeBack: lab add goes on after the join on its machine, and ^C is to say what is left to do.
func TestInterruptsComeBack(t *testing.T) {
	interrupts := make(chan os.Signal, 1)
	signal.Notify(interrupts, os.Interrupt)
	defer signal.Stop(interrupts)
	a := &app{context: t.Context(), interrupts: interrupts}
	a.leaveInterrupts()()
	if err := syscall.Kill(os.Getpid(), syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	select {
	case <-interrupts:
	case <-time.After(time.Minute):
		t.Error("nobody has heard it")
	}
}
