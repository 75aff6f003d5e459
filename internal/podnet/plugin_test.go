package podnet

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

const podArgs = "IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=a;K8S_POD_INFRA_CONTAINER_ID=c1;K8S_POD_UID=u"

// config has host-local keep its records in the place of DIR. Each of its ranges has one address for pods.
const config = `{"cniVersion":"1.0.0","name":"kuorum","type":"ptp","ipam":{"type":"kuorum-policy","dataDir":"DIR","ranges":[` +
	`[{"subnet":"fd00::/64","rangeEnd":"fd00::2"}],[{"subnet":"10.244.1.0/30"}]]}}`

// call is what ptp gives to the plugin.
type call struct{ command, container, args, stdin string }

// run has the host-local of the bundle behind it.
func (c call) run(ctx context.Context, g Gate) (out string, err error) {
	env := map[string]string{
		"CNI_COMMAND": c.command, "CNI_CONTAINERID": c.container, "CNI_ARGS": c.args,
		"CNI_NETNS": "/run/netns/none", "CNI_IFNAME": "eth0", "CNI_PATH": "/nowhere:../../build/bundle/bin",
	}
	var stdout bytes.Buffer
	stdin := strings.Replace(c.stdin, "DIR", string(g)+".addresses", 1)
	err = g.Plugin(ctx, func(name string) string { return env[name] }, strings.NewReader(stdin), &stdout)
	return stdout.String(), err
}

func TestPluginInput(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for name, tc := range map[string]struct {
		command, args, stdin string
		code                 int // 0: it works
		want                 string
	}{
		"version":              {"VERSION", "", `{"cniVersion":"1.0.0"}`, 0, `{"cniVersion":"1.0.0","supportedVersions":["1.0.0"]}`},
		"unknown command":      {"MEND", podArgs, config, 4, "unknown CNI_COMMAND"},
		"no arguments":         {"ADD", "", config, 4, "no K8S_POD_NAMESPACE"},
		"no name":              {"ADD", "K8S_POD_NAMESPACE=default", config, 4, "no K8S_POD_NAME"},
		"the longest names":    {"ADD", "IgnoreUnknown=1;K8S_POD_NAMESPACE=" + strings.Repeat("n", 63) + ";K8S_POD_NAME=" + strings.Repeat("p", 253), config, 11, "does not answer"},
		"no configuration":     {"ADD", podArgs, "", 6, "unexpected end"},
		"half of it":           {"ADD", podArgs, config[:40], 6, "unexpected end"},
		"an unknown version":   {"ADD", podArgs, strings.Replace(config, "1.0.0", "9.0.0", 1), 1, "incompatible"},
		"no address of IPv4":   {"ADD", podArgs, strings.Replace(config, `,[{"subnet":"10.244.1.0/30"}]`, "", 1), 7, "no IPv4 address"},
		"the agent is silent":  {"ADD", podArgs, config, 11, "this machine's agent does not answer"},
		"remove who never was": {"DEL", podArgs, config, 0, ""},
		"remove without names": {"DEL", "", config, 0, ""},
	} {
		t.Run(name, func(t *testing.T) {
			out, err := call{tc.command, "c1", tc.args, tc.stdin}.run(ended, Gate(filepath.Join(t.TempDir(), "pods")))
			if tc.code == 0 {
				if err != nil || out != tc.want {
					t.Errorf("it says %s: %v", out, err)
				}
				return
			}
			var got struct {
				CNIVersion, Msg string
				Code            int
			}
			if json.Unmarshal([]byte(out), &got) != nil || got.Code != tc.code || got.CNIVersion != "1.0.0" || !strings.Contains(got.Msg, tc.want) || err == nil {
				t.Errorf("it says %s: %v", out, err)
			}
		})
	}
}

// TestPluginIsPatient: an agent that starts anew is back long before.
func TestPluginIsPatient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		_, err := call{"ADD", "c1", podArgs, config}.run(t.Context(), Gate(filepath.Join(t.TempDir(), "pods")))
		if took := time.Since(start); err == nil || took < patience || took > patience+time.Second {
			t.Errorf("it gives up after %s: %v", took, err)
		}
	})
}

// TestPodPassesTheGate: a pod that the agent and the API hear of after the runtime has asked, at a real socket.
func TestPodPassesTheGate(t *testing.T) {
	c, m := newCluster(policy("one")), &machine{}
	k, _ := newTestKeeper(t, c, m)
	type end struct {
		out string
		err error
	}
	added := make(chan end, 1)
	go func() {
		out, err := call{"ADD", "c1", podArgs, config}.run(t.Context(), k.Gate)
		added <- end{out, err}
	}()
	ctx, cancel := context.WithCancel(t.Context())
	stopped := make(chan error, 1)
	go func() { stopped <- k.Run(ctx) }()
	c.put(newPod("a", "u", "here", ""))
	if e := <-added; !strings.Contains(e.out, `"10.244.1.2/30"`) || !strings.Contains(e.out, `"fd00::2/64"`) || e.err != nil {
		t.Errorf("added: %s: %v", e.out, e.err)
	}
	const rules = "1/0: a 10.244.1.2, a fd00::2"
	m.has(t, rules)
	m.forgot(t, "10.244.1.2 with "+rules, "fd00::2 with "+rules)
	if out, err := (call{"CHECK", "c1", podArgs, config}).run(t.Context(), k.Gate); out != "" || err != nil {
		t.Errorf("checked: %s: %v", out, err)
	}
	m.forgot(t) // it runs by now
	if out, err := (call{"ADD", "c2", podArgs, config}).run(t.Context(), k.Gate); !strings.Contains(out, "no IP addresses available") || err == nil {
		t.Errorf("one more than there are addresses: %s: %v", out, err)
	}

	file := k.Gate.file(addr("10.244.1.2"))
	for _, step := range []struct {
		container string
		want      error
	}{{"c0", nil}, {"c1", fs.ErrNotExist}, {"c1", fs.ErrNotExist}} { // an earlier sandbox; its own, twice
		if out, err := (call{"DEL", step.container, podArgs, config}).run(t.Context(), k.Gate); out != "" || err != nil {
			t.Errorf("removed: %s: %v", out, err)
		}
		if _, err := os.Stat(file); !errors.Is(err, step.want) {
			t.Errorf("after the end of %s: %v", step.container, err)
		}
	}
	if out, err := (call{"ADD", "c2", podArgs, config}).run(t.Context(), k.Gate); err != nil {
		t.Errorf("its addresses are not free again: %s: %v", out, err)
	}
	cancel()
	if err := <-stopped; err != nil {
		t.Error(err)
	}
}

// TestLostSocketComesBack: without it no pod would start until the agent does again.
func TestLostSocketComesBack(t *testing.T) {
	t.Parallel()
	k, _ := newTestKeeper(t, newCluster(), &machine{})
	ctx, cancel := context.WithTimeout(t.Context(), 3*lookEvery)
	stopped := make(chan error, 1)
	go func() { stopped <- k.Run(ctx) }()
	for _, when := range []string{"at first", "after its socket was removed"} {
		for _, command := range []string{"ADD", "DEL"} {
			if out, err := (call{command, "c1", podArgs, config}).run(ctx, k.Gate); err != nil {
				t.Errorf("%s: %s: %v", when, out, err)
			}
		}
		if err := os.Remove(k.Gate.socket()); err != nil {
			t.Error(err)
		}
	}
	cancel()
	if err := <-stopped; err != nil {
		t.Error(err)
	}
}

// FuzzPlugin: whatever a runtime says of a pod, it gets JSON, and files are written in the directories of the gate and of host-local only.
func FuzzPlugin(f *testing.F) {
	f.Add("c1", podArgs)
	f.Add("c1", "IgnoreUnknown=1;K8S_POD_NAMESPACE=..;K8S_POD_NAME=../../a")
	f.Add("../..", "K8S_POD_NAMESPACE=;K8S_POD_NAME==;;")
	f.Fuzz(func(t *testing.T, container, args string) {
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		dir := t.TempDir()
		for _, command := range []string{"ADD", "DEL"} {
			out, err := call{command, container, args, config}.run(ended, Gate(filepath.Join(dir, "deep", "pods")))
			if (err != nil) != json.Valid([]byte(out)) {
				t.Errorf("%s says %q: %v", command, out, err)
			}
		}
		made, err := filepath.Glob(filepath.Join(dir, "deep", "*"))
		if more, _ := filepath.Glob(filepath.Join(dir, "*")); err != nil || len(made) > 2 || len(more) > 1 {
			t.Errorf("it has made %v, %v", made, more)
		}
	})
}

// TestGateIsReadAgain: what was read of a file does not hide the next pod at that address, nor outlive the file.
func TestGateIsReadAgain(t *testing.T) {
	g, known := Gate(t.TempDir()), records{}
	for _, container := range []string{"c1", "c2"} {
		box := Sandbox{Container: container, Address: addr("10.244.1.2")}
		if err := g.write(box); err != nil {
			t.Fatal(err)
		}
		if boxes, err := g.read(known); err != nil || len(boxes) != 1 || boxes[0] != box {
			t.Errorf("after %s has come there are %v: %v", container, boxes, err)
		}
	}
	if err := g.remove("c2"); err != nil {
		t.Fatal(err)
	}
	if boxes, err := g.read(known); err != nil || len(boxes)+len(known) != 0 {
		t.Errorf("after it has gone there are %v, and %v is known: %v", boxes, known, err)
	}
}
