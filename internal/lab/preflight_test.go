package lab

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"kuorum/internal/cluster"
	"kuorum/internal/doctor"
	"kuorum/internal/host"
	"kuorum/internal/kubeconfig"
)

// TestLimitIsRaisedLast: too few inotify instances refuse nothing, since they can be
// had; and whatever else is missing leaves the host's limit as it is.
func TestLimitIsRaisedLast(t *testing.T) {
	_, before, err := host.Inotify()
	if err != nil {
		t.Fatal(err)
	}
	spec, err := cluster.New("demo", 3, 0)
	if err != nil {
		t.Fatal(err)
	}
	need := doctor.LabNeed(spec)
	var facts doctor.Facts
	facts.Memory.Available, facts.Disk.Free = need.Free.Memory, need.Free.Disk
	facts.Inotify = doctor.Inotify{Used: 128, Limit: 128}
	if err := checkSpace(facts, need); err != nil {
		t.Errorf("refused: %v", err)
	}
	facts.Memory.Available--
	if err := checkSpace(facts, need); err == nil || !strings.Contains(err.Error(), "memory") {
		t.Errorf("without enough memory: %v", err)
	}
	if _, now, err := host.Inotify(); err != nil || now != before {
		t.Errorf("the limit was %d and is %d, %v", before, now, err)
	}
}

// TestStoppedLabHasItsDisks: what it has filled itself must not keep it from starting again.
func TestStoppedLabHasItsDisks(t *testing.T) {
	_, l := testLab(t)
	var facts doctor.Facts
	facts.Memory.Available, facts.Disk.Free = 8<<30, 600<<20
	if checkSpace(facts, l.Need(l.Spec)) == nil {
		t.Error("a new lab is not refused")
	}
	if err := os.WriteFile(l.path("machines", "cp1", ConsoleLog), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := checkSpace(facts, l.Need(l.Spec)); err != nil {
		t.Errorf("one that has run: %v", err)
	}
}

// TestNotOnSwitch: the second address of a network may be a machine's own, but not in a lab.
func TestNotOnSwitch(t *testing.T) {
	for address, refused := range map[string]bool{"10.0.0.1": true, "10.0.0.2": false} {
		spec, err := cluster.Parse("cluster.yaml", []byte("apiVersion: kuorum.dev/v1alpha1\nkind: Cluster\nspec:\n"+
			"  network: {nodes: 10.0.0.0/24}\n  nodes: [{name: a, role: server, address: "+address+"}]\n"))
		if err != nil {
			t.Fatal(err)
		}
		if err := notOnSwitch(spec); (err != nil) != refused {
			t.Errorf("%s: %v", address, err)
		}
	}
}

// TestUpTakesNoOtherClustersKubeconfig: people export a lab's admin.conf, and try a cluster of theirs as a lab of the same name.
func TestUpTakesNoOtherClustersKubeconfig(t *testing.T) {
	s, l := testLab(t)
	link := filepath.Join(t.TempDir(), "config")
	if err := os.Symlink(l.Kubeconfig(), link); err != nil {
		t.Fatal(err)
	}
	leadingTo := func(server string, file kubeconfig.File) string {
		text := strings.ReplaceAll(string(readFile(t, l.Kubeconfig())), l.Server(), server)
		if err := os.WriteFile(file.Path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return file.Path
	}
	for _, test := range []struct{ what, name, path, want string }{
		{"that of another lab", "two", l.Kubeconfig(), `the own one of lab "one"`},
		{"a link to it", "two", link, `the own one of lab "one"`},
		{"that of a lab which is gone", "two", s.lab("gone").Kubeconfig(), `the own one of lab "gone"`},
		{"the lab's own", "one", l.Kubeconfig(), ""},
		{"a cluster of that name elsewhere", "one", leadingTo("https://192.0.2.1:6443", newKubeconfig(t)), "at https://192.0.2.1:6443"},
		{"a cluster of another name", "two", leadingTo("https://192.0.2.1:6443", newKubeconfig(t)), ""},
		{"a former lab of that name", "one", leadingTo(onHost+"1", newKubeconfig(t)), ""},
		{"the lab's entry, as its user has changed it", "one", leadingTo("https://localhost:26443", newKubeconfig(t, l)), ""},
	} {
		spec := *l.Spec
		spec.Metadata.Name = test.name
		err := (&Up{Store: s, Spec: &spec, KubeconfigFile: kubeconfig.File{Path: test.path}}).checkKubeconfig()
		if (err == nil) != (test.want == "") || err != nil && !strings.Contains(err.Error(), test.want) {
			t.Errorf("%s: got %v, want %q", test.what, err, test.want)
		}
	}
}
