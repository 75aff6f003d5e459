package host

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestCPU(t *testing.T) {
	v1 := fakeFiles(t, map[string]string{"g/cpuacct.usage": "1500000000\n"})
	v2 := fakeFiles(t, map[string]string{"g/cpu.stat": "usage_usec 2500000\nuser_usec 1\n"})
	for _, tc := range []struct {
		name        string
		hierarchies []Hierarchy
		want        time.Duration
	}{
		{"v1", []Hierarchy{{Mount: v1}}, 1500 * time.Millisecond},
		{"v2", []Hierarchy{{Mount: v2, V2: true}}, 2500 * time.Millisecond},
		{"hybrid", []Hierarchy{{Mount: v1}, {Mount: v2, V2: true}}, 1500 * time.Millisecond},
	} {
		got, err := NewCgroup(tc.hierarchies, "/g").CPU()
		if err != nil || got != tc.want {
			t.Errorf("%s: got %v, %v", tc.name, got, err)
		}
	}
	if _, err := NewCgroup([]Hierarchy{{Mount: t.TempDir()}}, "/g").CPU(); err == nil {
		t.Error("a hierarchy that counts nothing has a CPU time")
	}
}

// TestWeigh: a group of several processes counts as them, and so does what is around it.
func TestWeigh(t *testing.T) {
	v1 := fakeFiles(t, map[string]string{"k/cpu.shares": "1024\n", "k/a/cpu.shares": "1024\n", "k/b/cpu.shares": "2048\n", "other/cpu.shares": "1024\n"})
	v2 := fakeFiles(t, map[string]string{"k/cpu.weight": "100\n", "k/a/cpu.weight": "100\n", "k/b/cpu.weight": "9900\n"})
	elsewhere := fakeFiles(t, map[string]string{"k/a/tasks": ""})
	group := NewCgroup([]Hierarchy{{Mount: v1}, {Mount: v2, V2: true}, {Mount: elsewhere}}, "/k/a")
	if err := group.Weigh(3); err != nil {
		t.Fatal(err)
	}
	for file, want := range map[string]string{
		v1 + "/k/a/cpu.shares": "3072", v1 + "/k/b/cpu.shares": "2048\n", v1 + "/k/cpu.shares": "5120", v1 + "/other/cpu.shares": "1024\n",
		v2 + "/k/a/cpu.weight": "300", v2 + "/k/cpu.weight": "10000",
	} {
		if got, err := os.ReadFile(filepath.Clean(file)); err != nil || string(got) != want {
			t.Errorf("%s has %q, want %q; %v", file, got, want, err)
		}
	}
}

func TestSetIdle(t *testing.T) {
	cpu := fakeFiles(t, map[string]string{"g/cpu.idle": "0\n"})
	other := Hierarchy{Mount: fakeFiles(t, map[string]string{"g/tasks": ""})}
	if err := NewCgroup([]Hierarchy{other, {Mount: cpu}}, "/g").SetIdle(true); err != nil {
		t.Fatal(err)
	}
	if got, err := numberIn(cpu + "/g/cpu.idle"); got != 1 {
		t.Errorf("the hierarchy that shares processors has %d; %v", got, err)
	}
	if NewCgroup([]Hierarchy{other}, "/g").SetIdle(true) == nil {
		t.Error("a kernel without idle groups has made one")
	}
}

// TestLetHurry: groups grow from the outside inwards, by what is missing, as the kernel wants it.
func TestLetHurry(t *testing.T) {
	const name = "/cpu.rt_runtime_us"
	v1 := fakeFiles(t, map[string]string{"k" + name: "120000\n", "k/a" + name: "90000\n", "k/a/m" + name: "0\n", "k/a/n" + name: "90000\n", "k/b" + name: "30000\n"})
	for _, times := range []string{"once", "again"} {
		if err := NewCgroup([]Hierarchy{{Mount: v1}, {Mount: t.TempDir(), V2: true}}, "/k/a/m").LetHurry(2); err != nil {
			t.Fatal(err)
		}
		for group, want := range map[string]string{"/k": "180000", "/k/a": "150000", "/k/a/m": "60000", "/k/a/n": "90000\n"} {
			if got, err := os.ReadFile(v1 + group + name); err != nil || string(got) != want {
				t.Errorf("%s: %s has %q, want %q; %v", times, group, got, want, err)
			}
		}
	}
}
