package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"kuorum/internal/advise"
	"kuorum/internal/cluster"
	"kuorum/internal/lab"
	"kuorum/internal/yamljson"
)

// Health words of a lab.
const (
	healthOK       = "ok"
	healthDegraded = "degraded"
	healthNoQuorum = "no-quorum"
	healthStopped  = "stopped"
	healthBroken   = "incomplete"
)

type labSummary struct {
	Name      string              `json:"name"`
	Health    string              `json:"health"`
	Servers   int                 `json:"servers"`
	Etcd      int                 `json:"etcdNodes,omitempty"` // machines of etcd's own
	Balancers int                 `json:"balancers,omitempty"` // machines with HAProxy and keepalived
	Workers   int                 `json:"workers"`
	API       string              `json:"api,omitempty"`
	Machines  []lab.MachineStatus `json:"machines,omitempty"`
	Error     string              `json:"error,omitempty"`
}

func (a *app) listCommand() *cobra.Command {
	output := ""
	cmd := &cobra.Command{
		Use:   "list [NAME]",
		Short: "Labs of this machine, and how they are; with a name, its machines",
		Example: `  kuorum list
  kuorum list kuorum          every machine and what it waits for
  kuorum list -o json`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: a.completeLabs,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.list(cmd.Context(), args, output)
		},
	}
	outputFlag(cmd, &output)
	return cmd
}

// oneOf is a flag that refuses what is not among its words, before the command does anything.
type oneOf struct {
	chosen *string
	words  []string
}

func (o oneOf) String() string {
	if o.chosen == nil {
		return "" // as package flag has it for the zero value
	}
	return *o.chosen
}

func (o oneOf) Set(text string) error {
	if !slices.Contains(o.words, text) {
		return fmt.Errorf("it is %s", strings.Join(o.words, ", "))
	}
	*o.chosen = text
	return nil
}

func (oneOf) Type() string { return "string" }

// outputFlag gives cmd -o with these words, or those that most commands have. The first is the default.
func outputFlag(cmd *cobra.Command, chosen *string, words ...string) {
	if len(words) == 0 {
		words = []string{"table", "json", "yaml"}
	}
	*chosen = words[0]
	cmd.Flags().VarP(oneOf{chosen, words}, "output", "o", strings.Join(words, ", "))
	complete(cmd, "output", words)
}

func (a *app) list(ctx context.Context, args []string, output string) error {
	store, err := a.store()
	if err != nil {
		return err
	}
	names := args
	if len(args) == 0 {
		if names, err = store.Names(); err != nil {
			return err
		}
	} else if _, err := a.openNamed(store, args[0]); err != nil {
		return err
	}
	summaries := []labSummary{}
	for _, name := range names {
		s := summarize(ctx, store, name)
		if s.Health == healthNoQuorum && os.Geteuid() != 0 { // nobody else may ask
			return &cluster.Problem{What: "labs belong to root", Err: fs.ErrPermission}
		}
		summaries = append(summaries, s)
	}
	if output != "table" {
		return a.printData(map[string]any{"apiVersion": cluster.APIVersion, "kind": "LabList", "items": summaries}, output)
	}
	if len(args) == 1 {
		return a.printMachines(summaries[0])
	}
	return a.printLabs(summaries)
}

func summarize(ctx context.Context, store lab.Store, name string) labSummary {
	s := labSummary{Name: name, Health: healthBroken}
	l, err := store.Open(name)
	if err != nil {
		s.Error = err.Error()
		return s
	}
	s.API = l.Server()
	s.count(l.Nodes())
	if _, ok := l.Running(); !ok {
		s.Health = healthStopped
		return s
	}
	limited, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	status, err := l.Status(limited)
	if err != nil {
		s.Health, s.Error = healthNoQuorum, err.Error()
		return s
	}
	t, reports := labTarget(l).withoutRemoved(ctx, status.Reports())
	s.Machines, s.Health = status.Machines, health(advise.Review(t.spec, reports, time.Now()).State)
	s.count(t.spec)
	return s
}

func (s *labSummary) count(nodes *cluster.Spec) {
	s.Servers, s.Workers, s.Balancers = len(nodes.Servers()), len(nodes.Workers()), len(nodes.Balancers())
	s.Etcd = len(nodes.Spec.Nodes) - s.Servers - s.Workers - s.Balancers
}

// health is the word for a state, as scripts know it.
func health(state cluster.State) string {
	switch state {
	case cluster.StateHealthy:
		return healthOK
	case cluster.StateDegraded:
		return healthDegraded
	default:
		return healthNoQuorum
	}
}

func (a *app) printLabs(labs []labSummary) error {
	if len(labs) == 0 {
		a.talk("there is no lab yet: kuorum up\n")
		return nil
	}
	return a.table(func(w io.Writer) {
		fmt.Fprintln(w, "NAME\tHEALTH\tSERVERS\tWORKERS\tAPI")
		for _, l := range labs {
			fmt.Fprintf(w, "%s\t%s\t%d\t%d\t%s\n", l.Name, l.Health, l.Servers, l.Workers, l.API)
		}
	})
}

func (a *app) printMachines(l labSummary) error {
	if l.Error != "" {
		return errors.New(l.Error)
	}
	if l.Machines == nil {
		a.talk("lab %s is stopped: kuorum up %s\n", l.Name, l.Name)
		return nil
	}
	return a.table(func(w io.Writer) {
		fmt.Fprintln(w, "NODE\tROLE\tADDRESS\tPOWER\tREADY\tRESTARTS\tWAITS FOR")
		for _, m := range l.Machines {
			ready, restarts, waits := "no", 0, m.Error
			if !m.Node {
				waits = "it is no node: kuorum join"
			}
			if m.Agent != nil {
				ready, restarts, waits = agentWords(*m.Agent)
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%d\t%s\n", m.Name, m.Role, m.Address, m.Power, ready, restarts, waits)
		}
	})
}

func agentWords(s cluster.NodeStatus) (ready string, restarts int, waits string) {
	var names []string
	for _, c := range s.Components {
		restarts += c.Restarts
		if c.Phase != "ready" {
			names = append(names, c.Name)
		}
	}
	ready = "no"
	if s.Ready {
		ready = "yes"
	}
	return ready, restarts, strings.Join(names, ", ")
}

func (a *app) table(fill func(io.Writer)) error {
	w := tabwriter.NewWriter(a.process.Out, 0, 8, 3, ' ', 0)
	fill(w)
	return w.Flush()
}

// printData prints a documented object as YAML, or as JSON.
func (a *app) printData(value any, output string) error {
	if output == "yaml" {
		data, err := yamljson.Marshal(value)
		if err != nil {
			return fmt.Errorf("cannot print: %w", err)
		}
		_, err = a.process.Out.Write(data)
		return err
	}
	data, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return fmt.Errorf("cannot print: %w", err)
	}
	_, err = fmt.Fprintln(a.process.Out, string(data))
	return err
}
