package advise

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
)

// cut has the lab tell of one fault on those nodes.
func (w *world) cut(id string, nodes ...string) {
	for _, name := range nodes {
		r := w.report(name)
		r.Faults = append(r.Faults, cluster.LabFault{ID: id, What: "cut"})
	}
}

func labScenes() []scene {
	return []scene{
		{name: "a cut that harms nobody", change: func(w *world) { w.cut("f1", "cp1", "cp2") }, state: cluster.StateHealthy, want: []string{"info lab-fault"}},
	}
}

// TestWhatIsBrokenOnPurposeIsHealed: to start a machine that is on does nothing.
func TestWhatIsBrokenOnPurposeIsHealed(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*world)
		want   []string
	}{
		"a cable": {
			func(w *world) { w.lose("cp3"); w.cut("f1", "cp3") },
			[]string{"kuorum fault heal f1"},
		},
		"one is off, one cut off": {
			func(w *world) { w.lose("cp2", "cp3"); w.cut("f1", "cp3"); w.follow("", 2, "cp1") },
			[]string{"kuorum lab start --wait=false cp2; kuorum fault heal f1", "kuorum lab start cp2", "kuorum fault heal f1"},
		},
		"a fault beside members that do not run": {
			func(w *world) { w.silence("cp2", "cp3"); w.cut("f1", "cp1"); w.follow("", 2, "cp1") },
			[]string{"kuorum logs cp2 etcd"},
		},
		"all are parted": {
			func(w *world) {
				w.cut("f1", "cp1", "cp2", "cp3")
				w.cut("f2", "cp1", "cp2")
				w.follow("", 2, "cp1", "cp2", "cp3")
			},
			[]string{"kuorum fault heal f1 f2"},
		},
	} {
		w := wellWorld(t, 3, 0)
		c.change(w)
		var got []string
		for _, f := range w.review().Findings {
			if f.Code == codeNoQuorum || f.Code == codeNodeUnreachable {
				got = append(got, f.Do)
			}
		}
		if diff := cmp.Diff(c.want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

func TestWhoseCertificateHasEndedIsNotStarted(t *testing.T) {
	w := wellWorld(t, 3, 1)
	w.lose("w1")
	w.report("w1").Expired = true
	if found := w.review().Findings; len(found) != 1 || !strings.Contains(found[0].Do, codeCertificateExpired) {
		t.Errorf("got %+v", found)
	}
}
