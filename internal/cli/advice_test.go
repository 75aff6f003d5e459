package cli

import (
	"context"
	"errors"
	"maps"
	"strings"
	"testing"

	"kuorum/internal/cluster"
)

func TestWithCluster(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"kuorum etcd rebuild cp1":                       "kuorum -c b etcd rebuild cp1",
		"kuorum etcd compact && kuorum etcd defrag":     "kuorum -c b etcd compact && kuorum -c b etcd defrag",
		"no pages (kuorum etcd status)\nkuorum status":  "no pages (kuorum -c b etcd status)\nkuorum -c b status",
		"kuorum lab console cp1 -- kuorum doctor":       "kuorum -c b lab console cp1 -- kuorum doctor",
		"its name comes last: kuorum logs b":            "its name comes last: kuorum -c b logs b",
		"kuorum logs b etcd --follow":                   "kuorum -c b logs b etcd --follow",
		"kuorum list shows it; kuorum down removes it":  "kuorum list shows it; kuorum -c b down removes it",
		"kuorum down b, or kuorum up b":                 "",
		"kuorum -c b status":                            "",
		"kuorum join TOKEN, after kuorum leave --force": "",
		"kuorum runs the members, kuorum labels nodes":  "",
		"sudo /usr/bin/kuorum status -c b":              "",
		`unknown command "x" for "kuorum etcd"`:         "",
	} {
		if want == "" {
			want = text
		}
		if got := withCluster(text, "b"); got != want {
			t.Errorf("%q becomes %q, want %q", text, got, want)
		}
	}
}

// TestEveryCommandIsAChooserOrNot: one that is added must not be forgotten.
func TestEveryCommandIsAChooserOrNot(t *testing.T) {
	t.Parallel()
	a, _, _ := testApp(t, nil)
	others := "design etcdutl explain join leave list up version" // they need no cluster, or take its name
	known := map[string]bool{}
	for _, name := range append(choosers(), strings.Fields(others)...) {
		known[name] = true
	}
	for _, cmd := range a.command().Commands() {
		if cmd.GroupID != "" && !known[cmd.Name()] {
			t.Errorf("does %s work on the chosen cluster? Then it is one of the choosers", cmd.Name())
		}
		delete(known, cmd.Name())
	}
	if len(known) > 0 {
		t.Errorf("these are no commands: %v", known)
	}
}

// TestAdviceReachesTheSameLab: with two labs a line that is pasted must not rebuild a member of the other.
func TestAdviceReachesTheSameLab(t *testing.T) {
	t.Parallel()
	const do = "kuorum etcd rebuild cp1"
	findings := []cluster.Finding{{Do: do}}
	ended, interrupt := context.WithCancelCause(t.Context())
	interrupt(errInterrupted)
	ways := map[string]func(*app) error{
		"error":       func(a *app) error { a.finish(t.Context(), &cluster.Problem{Do: do}); return nil },
		"first line":  func(a *app) error { a.finish(t.Context(), errors.New(do)); return nil },
		"interrupted": func(a *app) error { a.finish(ended, &cluster.Problem{Do: do, GoesOn: true}); return nil },
		"talk":        func(a *app) error { a.talk("to go on: %s\n", do); return nil },
		"status": func(a *app) error {
			return a.printStatus(cluster.Status{Findings: findings}, statusOptions{output: "table"})
		},
		"review": func(a *app) error { return a.printReview(reviewDocument{Findings: findings}, "text") },
		"doctor": func(a *app) error { return a.printDoctor(doctorDocument{Hint: do}, "table") },
	}
	env, use := twoLabs(t)
	use("one")
	for _, name := range []string{"one", "two"} {
		named := maps.Clone(env)
		named["KUORUM_CLUSTER"] = "two" // perhaps for this command only
		a, _, _ := testApp(t, named)
		a.cluster = name
		if got := a.addressed(do); !strings.Contains(got, "-c "+name) {
			t.Errorf("lab %s, beside the variable: %q", name, got)
		}
	}
	for way, say := range ways {
		for name, want := range map[string]string{"one": do, "two": "kuorum -c two etcd rebuild cp1"} {
			a, out, talk := testApp(t, env)
			a.cluster = name
			if err := say(a); err != nil || !strings.Contains(out()+talk(), want) {
				t.Errorf("%s of lab %s: %v: no %q in\n%s%s", way, name, err, want, out(), talk())
			}
		}
	}
}
