package fault

import "context"

// Power switches the machines of a lab.
type Power interface {
	// PowerOff cuts a machine's power.
	PowerOff(ctx context.Context, machine string) error
	// ShutDown has it begin to shut down in order, and does not wait for the end.
	ShutDown(ctx context.Context, machine string) error
	// PowerOn starts it. It fails while that is not possible yet; one that is on stays as it is.
	PowerOn(ctx context.Context, machine string) error
}

func (k *Keeper) switchOff(ctx context.Context, f Fault) error {
	machine, off := f.Resolved.Left[0], k.machines.PowerOff
	if f.Kind == Stop {
		off = k.machines.ShutDown
	}
	starts := k.machines.Process(machine, "")
	if err := off(ctx, machine); err != nil {
		return err
	}
	k.endTimers(machine)
	if f.Active() {
		k.victims[f.ID] = starts
	}
	return nil
}

// LeaveOff is for a machine that somebody is about to switch off by other means: no earlier fault starts it again.
func (k *Keeper) LeaveOff(machine string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.endOutlived()
	k.endTimers(machine)
}

// endTimers closes the faults by which a machine is off for a time: the last order says when it starts again, if at all. The caller holds mu.
func (k *Keeper) endTimers(machine string) {
	for _, f := range k.ledger.Active() {
		if f.Kind.Ends() && f.Resolved.Left[0] == machine {
			k.end(f, EndMachine)
		}
	}
}
