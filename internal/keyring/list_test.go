package keyring

import (
	"fmt"
	"os"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/host"
)

// TestCertificates lists a node's, and the authorities of a bundle in order.
func TestCertificates(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.begin(t, "cp1")
	must(t, host.WriteFile(w.dir("cp1")+"/pki/junk.crt", []byte("x"), 0o644))
	w.move(t, PhaseTrust, w.node("cp1"))
	trust := Trust(w.dir("cp1"))["ca.crt"]
	var got []string
	files := map[string]bool{}
	for _, c := range Certificates(w.dir("cp1")) {
		files[c.File] = true
		if c.File == "pki/ca.crt" {
			got = append(got, c.Key)
		}
		if c.File == "pki/apiserver.crt" && (c.By != "kubernetes" || c.Key != trust[0] || !c.Renew.After(c.From) || !c.Until.After(c.Renew)) {
			t.Errorf("the API server's: %+v", c)
		}
	}
	if len(trust) != 2 || !slices.Equal(got, trust) {
		t.Errorf("the authorities are %q, listed are %q", trust, got)
	}
	for _, name := range []string{"next/ca.crt", "admin.conf", "pki/clients/kubelet.pem"} {
		if !files[name] {
			t.Errorf("%s is not listed", name)
		}
	}
	if files["pki/junk.crt"] || files["kubelet.conf"] {
		t.Error(fmt.Sprint("listed are ", files))
	}
}

// TestListerSeesEveryChange: whatever it has seen before, it tells what is on the disk now.
func TestListerSeesEveryChange(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	dir := w.dir("cp1")
	file := dir + "/pki/apiserver.crt"
	var l Lister
	last := l.Certificates(dir)
	check := func(after string) {
		t.Helper()
		want := Certificates(dir)
		if cmp.Equal(last, want) {
			t.Fatalf("%s has changed nothing", after)
		}
		last = l.Certificates(dir)
		if diff := cmp.Diff(want, last); diff != "" {
			t.Errorf("after %s (-want +got):\n%s", after, diff)
		}
	}
	good, err := os.ReadFile(file)
	must(t, err)
	info, err := os.Stat(file)
	must(t, err)
	must(t, os.WriteFile(file, make([]byte, len(good)), 0o600))
	must(t, os.Chtimes(file, info.ModTime(), info.ModTime()))
	check("damage that leaves size and time")
	must(t, os.WriteFile(file, good, 0o600))
	check("its repair")
	w.begin(t, "cp1")
	w.move(t, PhaseTrust, w.node("cp1"))
	check("a new authority")
	must(t, os.Remove(file))
	check("a removal")
}

// TestListerParsesOnce counts allocations, those of other goroutines too: so it runs alone.
func TestListerParsesOnce(t *testing.T) {
	dir := newWorld(t).dir("cp1")
	var l Lister
	first := testing.AllocsPerRun(3, func() { Certificates(dir) })
	if again := testing.AllocsPerRun(3, func() { l.Certificates(dir) }); again > first/3 {
		t.Errorf("a list of the same files takes %v allocations, the first one %v", again, first)
	}
}
