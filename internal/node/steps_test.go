package node

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/addresspool"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
)

// TestNodesHoldTheAddressesOfServices: what the balancer's process of each node is told is what it
// understands, and the same for all but who it is; where cluster.yaml has no such addresses it is as ever.
func TestNodesHoldTheAddressesOfServices(t *testing.T) {
	spec, err := cluster.New("demo", 3, 2)
	if err != nil {
		t.Fatal(err)
	}
	balancer := func(n cluster.Node) component.Component {
		all := component.For(component.Machine{Spec: spec, Node: n})
		return all[slices.IndexFunc(all, func(c component.Component) bool { return c.Name == "endpoint" })]
	}
	if c := balancer(spec.Spec.Nodes[0]); len(c.Files) != 1 || slices.Contains(c.Args, "--services") {
		t.Errorf("without addresses it gets %q and %d files", c.Args, len(c.Files))
	}
	spec.Spec.Network.LoadBalancers = cluster.LoadBalancers{Addresses: []string{"198.18.0.200-198.18.0.209"}}
	spec.Default()
	priorities := map[uint8]cluster.Role{}
	for _, n := range spec.Spec.Nodes {
		c := balancer(n)
		at := slices.IndexFunc(c.Files, func(f component.File) bool { return slices.Contains(c.Args, f.Path) && !f.Reread })
		if at < 0 {
			t.Fatalf("%q names no file of its own", c.Args)
		}
		path := filepath.Join(t.TempDir(), "services.json")
		if err := os.WriteFile(path, c.Files[at].Data, 0o600); err != nil {
			t.Fatal(err)
		}
		place, err := addresspool.ReadPlace(path)
		if err != nil {
			t.Fatal(err)
		}
		if place.Own.String() != n.Address || place.ID != 52 || len(place.Addresses) != 10 || !slices.Equal(place.Health, []string{"http://" + n.Address + ":10256/livez", "http://127.0.0.1:6439/healthz"}) {
			t.Errorf("%s has the place %+v", n.Name, place)
		}
		if other, taken := priorities[place.Priority]; taken {
			t.Errorf("%s has the priority of another %s, %d", n.Name, other, place.Priority)
		}
		priorities[place.Priority] = n.Role
	}
	for priority, role := range priorities {
		if (role == cluster.RoleWorker) != (priority > 150) {
			t.Errorf("a %s has the priority %d", role, priority)
		}
	}
}

// TestHasSnapshot: a new member is started again only when it has the leader's data, and not with so many that another look at
// them takes longer.
func TestHasSnapshot(t *testing.T) {
	data := t.TempDir()
	dir := filepath.Join(data, "member/snap")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		file string
		size int64
		want bool
	}{
		{"db", 20 << 10, false}, {"0000000000000a11.snap.db", 1 << 20, false}, {"0000000000000002-0000000000000a11.snap", 100, true}, {"db", 1 << 30, false},
	} {
		file, err := os.Create(filepath.Join(dir, step.file))
		if err == nil {
			err = errors.Join(file.Truncate(step.size), file.Close())
		}
		if err != nil {
			t.Fatal(err)
		}
		if got := hasSnapshot(data); got != step.want {
			t.Errorf("with %s of %d bytes it is %v", step.file, step.size, got)
		}
	}
}

// TestDiskWithLeastRoom: etcd may have one of its own. /proc stands for a full one.
func TestDiskWithLeastRoom(t *testing.T) {
	t.Parallel()
	own, beside := t.TempDir(), t.TempDir()
	if d := diskStatus(own, beside, "/nowhere"); d.Dir != own || d.FreeBytes == 0 {
		t.Errorf("with one disk: %+v", d)
	}
	if d := diskStatus(own, "/proc", beside); d.Dir != "/proc" || d.FreeBytes != 0 {
		t.Errorf("with two: %+v", d)
	}
}

// TestLastingTroubleWithCNIIsToldOnce: ten times a second would leave nothing else in the log.
func TestLastingTroubleWithCNIIsToldOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		a := &Agent{options: Options{Log: slog.New(slog.NewTextHandler(&log, nil))}, machine: component.Machine{Spec: &cluster.Spec{}}}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		noFile := t.TempDir()
		if err := a.keepCNI(ctx, noFile, noFile); err != nil || strings.Count(log.String(), "\n") != 1 {
			t.Errorf("%v, and it says:\n%.500s", err, log.String())
		}
	})
}
