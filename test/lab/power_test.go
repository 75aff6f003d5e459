//go:build lab

package lab_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix" //nolint:depguard // the program must have no means to stop a file system
)

// TestPowerCutTakesThePageCache: all servers lose their power at once, and with it what the kernel had not written yet. What
// was acknowledged a moment before is there afterwards: writes to the API, and images. Each way of an image has a cut of its
// own, since a sync for the one would save the other.
func TestPowerCutTakesThePageCache(t *testing.T) {
	afterShared(t)
	imported := helloArchive(t, "hello:1")
	there := publish(t, otherHello(t, imported))
	d := labsOnDisk(t)
	l := ownLab(t, "dark", "--servers", "3", "--no-switch")
	for _, way := range []struct {
		name, image string
		command     []string
	}{
		{"imported", "hello:1", []string{"image", "import", imported}},
		{"pulled", there, []string{"crictl", "--node", "cp3", "pull", there}},
	} {
		w := &writer{maps: l.client(t).ConfigMaps("default"), prefix: way.name, every: 20 * time.Millisecond}
		ctx, cancel := context.WithCancel(t.Context())
		var writing sync.WaitGroup
		writing.Go(func() { w.run(ctx) })
		eventually(t, 30*time.Second, func() error { return atLeast(w, 20) })
		l.run(t, way.command...)
		d.cutPower(t, l)
		cancel()
		writing.Wait()

		kuorum(t, "up", l.name, "--no-switch")
		w.checkKept(t)
		l.kubectl(t, "run", way.name, "--image="+way.image, "--image-pull-policy=Never", `--overrides={"spec": {"nodeName": "cp3"}}`)
		patiently(t, 30*time.Second, func() error {
			if r := try(t, "-c", l.name, "kubectl", "exec", way.name, "--", "/hello", "get", "http://127.0.0.1:8080"); r.code != 0 {
				return fmt.Errorf("the image that was %s does not serve: %s%s", way.name, r.talk, try(t, "-c", l.name, "kubectl", "logs", way.name).out)
			}
			return nil
		})
	}
	l.awaitWell(t, 3)
	l.waitedForNothing(t, "cp1", "cp2", "cp3")
}

// waitedForNothing: no member of etcd has waited for another that was starting too, and no leader for the lease of a dead one.
func (l *lab) waitedForNothing(t *testing.T, servers ...string) {
	t.Helper()
	inVain := regexp.MustCompile(`.*(failed hash kv request.*(deadline|timeout)|is left to run out).*`)
	for _, name := range servers {
		if line := inVain.FindString(l.run(t, "logs", name, "etcd") + l.run(t, "logs", name, "agent")); line != "" {
			t.Errorf("%s says %s", name, line)
		}
	}
}

// bootsOnFullDisk: a pod has taken the last block of a server's disk, and somebody has tried the power switch. kubelet must run, and
// set out to evict it. Whether that succeeds without a free block is up to containerd. The machine is left off.
func (l *lab) bootsOnFullDisk(t *testing.T, machine string) {
	l.kubectl(t, "run", "hog", "--image=registry.k8s.io/pause:3.10.2", "--override-type=strategic", `--overrides={"spec": {"nodeName": "`+machine+`",
		"volumes": [{"name": "all", "emptyDir": {}}], "containers": [{"name": "hog", "volumeMounts": [{"name": "all", "mountPath": "/all"}]}]}}`)
	l.kubectl(t, "wait", "--for=condition=Ready", "--timeout=1m", "pod/hog")
	l.run(t, "lab", "stop", "--power", machine)
	d := disk{file: filepath.Join(tests.dir, "full"), dir: l.disk(machine, "var")}
	onHost(t, "mkfs.ext4", "-q", "-m0", "-d", d.dir, d.file, "2G")
	d.mount(t)
	t.Cleanup(func() {
		l.run(t, "lab", "stop", "--power", "--force-quorum-loss", machine)
		d.unmount(t)
		onHost(t, "rm", d.file)
	})
	onHost(t, "sh", "-ec", `rm -f "$0"/lib/kuorum/etcd/member/wal/*.tmp # etcd would, and so make room
		sync -f "$0"
		cd "$0"/lib/kubelet/pods/*/volumes/*empty-dir/all
		fallocate -l $(($(df -B1 --output=avail . | tail -1) - 100000)) most
		! dd if=/dev/zero of=rest bs=4k oflag=sync`, d.dir)
	l.run(t, "lab", "start", "--wait=false", machine)
	patiently(t, time.Minute, func() error {
		if r := try(t, "-c", l.name, "kubectl", "events", "--for=pod/hog"); !strings.Contains(r.out, "Evicted") {
			return fmt.Errorf("the pod is not evicted: %s%s", r.out, r.talk)
		}
		return nil
	})
	l.on(t, machine, "test", "-d", "/var/lib/cni/networks/kuorum") // no pod's network can be removed without
}

// disk is an ext4 in a file.
type disk struct{ file, dir string }

// labsOnDisk puts the labs that a test makes on a disk of their own. No other lab may run.
func labsOnDisk(t *testing.T) disk {
	t.Helper()
	d := disk{file: filepath.Join(tests.dir, "disk"), dir: filepath.Join(tests.dir, "labs")}
	onHost(t, "mkfs.ext4", "-q", d.file, "4G")
	d.mount(t)
	t.Cleanup(func() {
		d.unmount(t)
		onHost(t, "rm", d.file)
	})
	return d
}

func (d disk) mount(t *testing.T) {
	t.Helper()
	// Without noauto_da_alloc ext4 saves those who rename a file that they have not synced. Other file systems do not.
	onHost(t, "mount", "-o", "loop,noauto_da_alloc,X-mount.mkdir", d.file, d.dir)
}

// unmount returns when the last machine, too, has let go of it.
func (d disk) unmount(t *testing.T) {
	t.Helper()
	onHost(t, "umount", "--lazy", d.dir)
	eventually(t, time.Minute, func() error {
		if device := onHost(t, "losetup", "--associated", d.file); device != "" {
			return errors.New("the disk is in use: " + device)
		}
		return nil
	})
}

// cutPower ends a lab, and leaves the disk as the host would find it after a power cut. The disk stops first: the kernel
// syncs it when the overlays of machines go.
func (d disk) cutPower(t *testing.T, l *lab) {
	t.Helper()
	const shutdown, noLogFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
	pid, err := os.ReadFile(filepath.Join(d.dir, l.name, "lab.pid"))
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.Open(filepath.Join(d.dir, "lost+found")) // which only the disk has: never stop the host's own
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(unix.IoctlSetPointerInt(int(f.Fd()), shutdown, noLogFlush), f.Close()); err != nil {
		t.Fatal(err)
	}
	onHost(t, "kill", "-KILL", strings.TrimSpace(string(pid)))
	d.unmount(t)
	d.mount(t)
}

// onHost runs a program that must succeed, and returns what it says.
func onHost(t *testing.T, program string, args ...string) string {
	t.Helper()
	r := finish(t, exec.Command(program, args...))
	if r.code != 0 {
		t.Fatalf("%s %q: exit code %d\n%s", program, args, r.code, r.talk)
	}
	return r.out
}
