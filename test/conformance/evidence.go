package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// packLogs writes an archive of all that a machine's components have said: the last lines would not reach back to a spec that failed
// half an hour ago. tar ends with 1 for a file that grows meanwhile.
const packLogs = "tar -cz -C /var/log kuorum || [ $? = 1 ]"

// keepEvidence saves what would go with the lab, in a new directory of the results. It runs in the lab's network. The events
// of a spec's own namespace have gone with that: the suite has them in its log. An API that does not answer is no error here.
func (p place) keepEvidence(ctx context.Context) error {
	dir := filepath.Join(p.results, "lab-"+time.Now().UTC().Format(stamp))
	machines, err := p.machines(ctx)
	if err := errors.Join(err, os.MkdirAll(dir, 0o700)); err != nil {
		return fmt.Errorf("cannot keep the lab's logs: %w", err)
	}
	events, _ := p.program(ctx, "kubectl", "--kubeconfig="+p.kubeconfig(), "get", "events", "--all-namespaces", "--output=yaml", "--request-timeout=30s").CombinedOutput()
	errs := []error{os.WriteFile(filepath.Join(dir, "events.yaml"), events, 0o600)}
	for _, m := range machines {
		logs, err := p.onMachine(ctx, m.Name, packLogs).Output()
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, m.Name+".tar.gz"), logs, 0o600)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("cannot keep the logs of %s: %w", m.Name, err))
		}
	}
	fmt.Fprintln(os.Stderr, "logs of the lab's machines, and the cluster's events:", dir)
	return errors.Join(errs...)
}
