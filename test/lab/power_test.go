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
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix" //nolint:depguard // the program must have no means to stop a file system

	"kuorum/internal/pause"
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

// podsFillDisk: a pod takes the last block of a server's disk. The second time somebody tries the power switch. kubelet must evict
// it, and the server be whole again. The machine is left off.
func (l *lab) podsFillDisk(t *testing.T, machine string) {
	l.run(t, "lab", "stop", "--power", machine)
	d := disk{file: filepath.Join(tests.dir, "full"), dir: l.disk(machine, "var")}
	onHost(t, "mkfs.ext4", "-q", "-m0", "-d", d.dir, d.file, "2G")
	d.mount(t)
	t.Cleanup(func() {
		l.run(t, "lab", "stop", "--power", "--force-quorum-loss", machine)
		d.unmount(t)
		onHost(t, "rm", d.file)
	})
	l.run(t, "lab", "start", machine)

	volume := l.runHog(t, "hog", machine)
	fillUp(t, volume)
	sated := takeCrumbs(t, volume)
	defer sated()
	patiently(t, time.Minute, func() error {
		if l.on(t, machine, "sh", "-c", "grep -ls HOG= /proc/[0-9]*/environ || true") != "" {
			return errors.New("the pod is not killed")
		}
		return nil
	})
	sated()
	l.awaitRoom(t, machine)
	l.awaitFinding(t, "node-pressure", machine, "disk pressure")

	l.run(t, "fault", "kill", machine+"/kubelet") // it would admit no pod for five minutes
	volume = l.runHog(t, "boar", machine)
	l.run(t, "lab", "stop", "--power", machine)
	onHost(t, "sh", "-c", `rm -f "$0"/lib/kuorum/etcd/member/wal/*.tmp`, d.dir) // etcd would, and so make room
	fillUp(t, volume)
	l.run(t, "lab", "start", "--wait=false", machine)
	l.awaitRoom(t, machine)
	l.on(t, machine, "test", "-d", "/var/lib/cni/networks/kuorum") // no pod's network can be removed without
}

// runHog runs a pod on a machine, and returns where the host has its emptyDir.
func (l *lab) runHog(t *testing.T, name, machine string) string {
	t.Helper()
	uid := l.kubectl(t, "run", name, "--image=registry.k8s.io/pause:3.10.2", "--env=HOG=1", "-o=jsonpath={.metadata.uid}", "--override-type=strategic",
		`--overrides={"spec": {"nodeName": "`+machine+`", "volumes": [{"name": "all", "emptyDir": {}}],
		"containers": [{"name": "`+name+`", "volumeMounts": [{"name": "all", "mountPath": "/all"}]}]}}`)
	l.kubectl(t, "wait", "--for=condition=Ready", "--timeout=1m", "pod/"+name)
	return l.disk(machine, "var/lib/kubelet/pods/"+uid+"/volumes/kubernetes.io~empty-dir/all")
}

// fillUp takes all blocks of a disk with files in dir.
func fillUp(t *testing.T, dir string) {
	t.Helper()
	onHost(t, "sh", "-ec", `cd "$0"; sync -f .
		! fallocate -l 2G most # ext4 leaves it what it has got
		! dd if=/dev/zero of=rest bs=4k oflag=sync`, dir)
}

// takeCrumbs takes each block that gets free, as a pod does that goes on writing, until end is called.
func takeCrumbs(t *testing.T, dir string) (end func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var writing sync.WaitGroup
	writing.Go(func() {
		for ctx.Err() == nil {
			f, err := os.OpenFile(filepath.Join(dir, "rest"), os.O_WRONLY|os.O_APPEND, 0)
			if err != nil {
				return // it is evicted
			}
			if _, err := f.Write(make([]byte, 4096)); errors.Join(err, f.Close()) != nil {
				pause.For(ctx, time.Millisecond)
			}
		}
	})
	return func() { cancel(); writing.Wait() }
}

func (l *lab) awaitRoom(t *testing.T, machine string) {
	t.Helper()
	patiently(t, 90*time.Second, func() error {
		if etcd, causes := l.etcd(t).State, l.status(t).causes(); etcd != "healthy" || slices.Contains(causes, "disk-full "+machine) {
			return fmt.Errorf("etcd is %s, and the status has %q", etcd, causes)
		}
		return nil
	})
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
