//go:build lab

package lab_test

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"kuorum/internal/testnet"
)

// TestHalfOpenConnections: ten thousand clients that connect to the virtual IP and say
// nothing, and hundreds that say a byte now and then, are no trouble for others.
func TestHalfOpenConnections(t *testing.T) {
	const mute, slow = 10_000, 500
	l := threeServers(t)
	l.awaitReady(t)
	holder := l.holder(t, "cp1", "cp2", "cp3")
	defer l.sparesContainers(t)()
	w, end := l.underWritesAt(t, virtualAPI, "half-open")
	var refused error
	stand := func() (all bool) {
		defer l.crowd(t, virtualAPI, mute, slow)()
		refused = nil
		for range 3 { // at its own address, wherever the virtual one is; none is tried again
			refused = errors.Join(refused, l.askAt(t, others(holder)[0], addressOf(holder)))
		}
		resident := l.memory(t, holder, "endpoint")
		open := strings.Count(l.on(t, holder, "ss", "-Htn", "state", "established", "sport", "=", ":6443"), "\n")
		t.Logf("the balancer takes %d MiB with %d connections", resident>>20, open)
		if resident > 256<<20 {
			t.Error("that is too much")
		}
		have := w.count()
		eventually(t, 5*time.Second, func() error { return atLeast(w, have+10) })
		return open >= mute/2 // on a slow computer the first have been turned away by now
	}
	// Three servers and the crowd share two processors: the address may move for want
	// of them, and that ends all connections with it.
	for tries := 3; !stand(); tries-- {
		if tries == 1 {
			t.Fatal("they are too few")
		}
		holder = l.holder(t, "cp1", "cp2", "cp3")
	}
	if refused != nil {
		t.Error(refused)
	}
	end()
}

// crowd connects so many clients that say nothing, and so many that say a byte each
// second, from the network of the lab's switch. They are another process, see beCrowd.
func (l *lab) crowd(t *testing.T, address string, mute, slow int) (leave func()) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := l.switchCommand(t, self)
	cmd.Env = append(os.Environ(), fmt.Sprintf("%s=%s %d %d", crowdVariable, address, mute, slow))
	crowd := testnet.Talk(t, cmd)
	if word := <-crowd.Lines; word != "here" {
		t.Fatalf("the crowd says %q", word)
	}
	return func() {
		testnet.End(cmd)
		if cmd.ProcessState.Exited() {
			t.Errorf("the crowd had left by itself: %v", cmd.ProcessState)
		}
	}
}

// crowdVariable has a test binary be the crowd.
const crowdVariable = "KUORUM_TEST_CROWD"

// beCrowd connects, says so, and stays until it is killed. The slow ones begin a TLS
// handshake that they never end.
func beCrowd(order string) error {
	var address string
	var mute, slow int
	if _, err := fmt.Sscan(order, &address, &mute, &slow); err != nil {
		return err
	}
	var conns []net.Conn
	// A third of a millisecond each: all come within the time for which the balancer lets
	// them be silent, and the lab's machines have a part of the two processors meanwhile.
	pace := time.NewTicker(300 * time.Microsecond)
	defer pace.Stop()
	for range mute + slow {
		<-pace.C
		conn, err := net.DialTimeout("tcp", address, 5*time.Second)
		if err != nil {
			return err
		}
		// They leave without a trace: the next crowd may have the same ports.
		if err := conn.(*net.TCPConn).SetLinger(0); err != nil {
			return err
		}
		conns = append(conns, conn)
	}
	if _, err := os.Stdout.WriteString("here\n"); err != nil {
		return err
	}
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for hello := []byte{22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3, 0, 0, 0, 0, 0}; ; hello = hello[min(1, len(hello)-1):] {
		for _, conn := range conns[:slow] {
			_, _ = conn.Write(hello[:1]) // it may have been closed
		}
		<-tick.C
	}
}

// memory is what a component of a machine has resident, in bytes.
func (l *lab) memory(t *testing.T, machine, component string) int64 {
	t.Helper()
	text := l.on(t, machine, "cat", fmt.Sprintf("/proc/%d/statm", l.pids(t, machine)[component]))
	var size, resident int64
	if _, err := fmt.Sscan(text, &size, &resident); err != nil {
		t.Fatal(err)
	}
	return resident * int64(os.Getpagesize())
}
