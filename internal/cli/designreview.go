package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"kuorum/internal/cluster"
	"kuorum/internal/design"
	"kuorum/internal/report"
	"kuorum/internal/review"
	"kuorum/internal/survival"
)

// reviewDocument is what --review prints with -o json and yaml.
type reviewDocument struct {
	APIVersion string            `json:"apiVersion"`
	Kind       string            `json:"kind"`
	Of         string            `json:"of"` // a file, or a cluster
	Findings   []cluster.Finding `json:"findings"`
	Survives   design.Survives   `json:"survives"`
}

// reviewDesign judges a file, or the cluster at hand: what its cluster.yaml says, and how
// it is.
func (a *app) reviewDesign(ctx context.Context, args []string, output string) error {
	if len(args) > 1 {
		return usage("--review takes one file, or none for the cluster at hand")
	}
	d := reviewDocument{APIVersion: cluster.APIVersion, Kind: "DesignReview"}
	if len(args) == 1 {
		spec, err := a.readSpec(args[0], "")
		if err != nil {
			return err
		}
		d.Of, d.Findings, d.Survives = args[0], review.Spec(spec), design.SurvivesOf(spec)
	} else {
		t, err := a.target()
		if err != nil {
			return err
		}
		s, err := reviewNow(ctx, t)
		if err != nil {
			return err
		}
		d.Of, d.Findings, d.Survives = "cluster "+t.spec.Metadata.Name, s, design.SurvivesOf(t.spec)
	}
	if err := a.printReview(d, output); err != nil {
		return err
	}
	if review.Wrong(d.Findings) {
		return verdict(cluster.ExitDegraded)
	}
	return nil
}

// reviewNow are the findings about a cluster's file and about its state, the worst first.
func reviewNow(ctx context.Context, t target) ([]cluster.Finding, error) {
	s, err := askStatus(ctx, t)
	if err != nil {
		return nil, err
	}
	findings := review.Spec(t.spec)
	has := func(code string) bool {
		return slices.ContainsFunc(findings, func(f cluster.Finding) bool { return f.Code == code })
	}
	even, one := has("voters-even"), has("voters-one") || has("machines-few")
	for _, f := range s.Findings {
		if f.Code == "etcd-even" && even || f.Code == "etcd-single" && one {
			continue // said of the file already
		}
		findings = append(findings, f)
	}
	slices.SortStableFunc(findings, func(a, b cluster.Finding) int { return cmp.Compare(a.Severity.Rank(), b.Severity.Rank()) })
	return findings, nil
}

func (a *app) printReview(d reviewDocument, output string) error {
	if output != "text" {
		return a.printData(d, output)
	}
	var b strings.Builder
	if len(d.Findings) == 0 {
		fmt.Fprintf(&b, "%s: nothing to change, by %d rules\n", d.Of, len(review.Rules()))
	} else {
		fmt.Fprintf(&b, "%s: %s\n", d.Of, cluster.Count(len(d.Findings), "finding"))
	}
	writeFindings(&b, d.Findings)
	if err := report.Survival(&b, d.Survives); err != nil {
		return err
	}
	return a.show(b.String())
}

// diffDocument is what --diff prints with -o json and yaml.
type diffDocument struct {
	APIVersion string          `json:"apiVersion"`
	Kind       string          `json:"kind"`
	Apart      string          `json:"apart,omitempty"` // why they are two clusters, and no change leads from one to the other
	Changes    []review.Change `json:"changes"`
}

func (a *app) diffDesigns(args []string, output string) error {
	if len(args) != 2 {
		return usage("--diff takes two files")
	}
	var specs [2]*cluster.Spec
	for i, file := range args {
		var err error
		if specs[i], err = a.readSpec(file, ""); err != nil {
			return err
		}
	}
	changes, err := review.Diff(specs[0], specs[1])
	if err != nil {
		return err
	}
	apart := review.Apart(specs[0], specs[1])
	if output != "text" {
		return a.printData(diffDocument{APIVersion: cluster.APIVersion, Kind: "DesignDiff", Apart: apart, Changes: changes}, output)
	}
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 8, 3, ' ', 0)
	fmt.Fprintf(w, "\t%s\t%s\n", args[0], args[1])
	for _, row := range facts(specs[0], specs[1]) {
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	_ = w.Flush() // into memory
	if apart != "" {
		fmt.Fprintf(&b, "\nthese are two clusters, %s: one becomes the other only by making it anew\n", apart)
	}
	for _, c := range changes {
		fmt.Fprintf(&b, "\n%s: %s -> %s\n", c.Field, orNone(c.From), orNone(c.To))
		if c.How != "" {
			fmt.Fprintf(&b, "  by:  %s\n", c.How)
		}
	}
	if len(changes) == 0 {
		b.WriteString("\nthey say the same\n")
	}
	_, err = fmt.Fprint(a.process.Out, b.String())
	return err
}

func orNone(text string) string {
	if text == "" {
		return "(none)"
	}
	return text
}

// facts are what counts of two designs, side by side.
func facts(specs ...*cluster.Spec) [][]string {
	rows := [][]string{{"machines"}, {"voters"}, {"any machines that may fail"}, {"any zones that may fail"}}
	for _, s := range specs {
		l := survival.Of(s)
		zones := "not known"
		if l.Placed() {
			zones = fmt.Sprint(len(l.WeakestPlaces()) - 1)
		}
		for i, cell := range []string{fmt.Sprint(len(s.Spec.Nodes)), fmt.Sprint(review.Voters(s)), fmt.Sprint(len(l.WeakestMachines()) - 1), zones} {
			rows[i] = append(rows[i], cell)
		}
	}
	return rows
}
