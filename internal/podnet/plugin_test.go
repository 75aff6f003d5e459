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

const (
	podArgs  = "IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=a;K8S_POD_INFRA_CONTAINER_ID=c1;K8S_POD_UID=u"
	previous = `{"cniVersion":"1.0.0", "interfaces":[{"name":"eth0"}],"ips":[{"address":"fd00::2/64"},{"address":"10.244.1.2/24"}],"dns":{}}`
	config   = `{"cniVersion":"1.0.0","name":"kuorum","type":"kuorum-policy","prevResult":` + previous + `}`
)

// call is what a runtime gives to the plugin.
type call struct{ command, container, args, stdin string }

func (c call) run(ctx context.Context, g Gate) (out string, err error) {
	env := map[string]string{"CNI_COMMAND": c.command, "CNI_CONTAINERID": c.container, "CNI_ARGS": c.args}
	var stdout bytes.Buffer
	err = g.Plugin(ctx, func(name string) string { return env[name] }, strings.NewReader(c.stdin), &stdout)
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
		"no command":           {"", podArgs, config, 4, `no CNI_COMMAND ""`},
		"command of 1.1.0":     {"GC", "", config, 4, `no CNI_COMMAND "GC"`},
		"no arguments":         {"ADD", "", config, 4, "no K8S_POD_NAMESPACE"},
		"no name":              {"ADD", "K8S_POD_NAMESPACE=default", config, 4, "no K8S_POD_NAME"},
		"the longest names":    {"ADD", "K8S_POD_NAMESPACE=" + strings.Repeat("n", 63) + ";K8S_POD_NAME=" + strings.Repeat("p", 253), config, 11, "does not answer"},
		"no configuration":     {"ADD", podArgs, "", 6, "EOF"},
		"half of it":           {"ADD", podArgs, config[:40], 6, "EOF"},
		"another version":      {"ADD", podArgs, `{"cniVersion":"0.2.0"}`, 1, `not "0.2.0"`},
		"it is the first":      {"ADD", podArgs, `{"cniVersion":"1.0.0"}`, 7, "must come after"},
		"no address":           {"ADD", podArgs, `{"cniVersion":"1.0.0","prevResult":{"ips":[]}}`, 7, "must come after"},
		"a strange result":     {"CHECK", podArgs, `{"cniVersion":"1.0.0","prevResult":{"ips":[{"address":"x"}]}}`, 6, "prevResult"},
		"the agent is silent":  {"ADD", podArgs, config, 11, "this machine's agent does not answer"},
		"for CHECK too":        {"CHECK", podArgs, config, 11, "/var/log/kuorum/agent.log"},
		"remove who never was": {"DEL", podArgs, config, 0, ""},
		"remove without names": {"DEL", "", "", 0, ""},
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
	if e := <-added; e.out != previous || e.err != nil {
		t.Errorf("added: %s: %v", e.out, e.err)
	}
	const rules = "1/0: a 10.244.1.2, a fd00::2"
	m.has(t, rules)
	m.forgot(t, "10.244.1.2 with "+rules, "fd00::2 with "+rules)
	if out, err := (call{"CHECK", "c1", podArgs, config}).run(t.Context(), k.Gate); out != "" || err != nil {
		t.Errorf("checked: %s: %v", out, err)
	}
	m.forgot(t) // it runs by now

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
		if out, err := (call{"ADD", "c1", podArgs, config}).run(ctx, k.Gate); err != nil {
			t.Errorf("%s: %s: %v", when, out, err)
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

// FuzzPlugin: whatever a runtime says, it gets JSON, and files are written in one directory only.
func FuzzPlugin(f *testing.F) {
	f.Add(podArgs, config)
	f.Add("K8S_POD_NAMESPACE=..;K8S_POD_NAME=../../a", config)
	f.Add("K8S_POD_NAMESPACE=;K8S_POD_NAME==;;", `{"cniVersion":"1.0.0","prevResult":[]}`)
	f.Fuzz(func(t *testing.T, args, stdin string) {
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		dir := t.TempDir()
		for _, command := range []string{"ADD", "DEL"} {
			out, err := call{command, "c1", args, stdin}.run(ended, Gate(filepath.Join(dir, "deep", "pods")))
			if (err != nil) != json.Valid([]byte(out)) {
				t.Errorf("%s says %q: %v", command, out, err)
			}
		}
		made, err := filepath.Glob(filepath.Join(dir, "deep", "*"))
		if more, _ := filepath.Glob(filepath.Join(dir, "*")); err != nil || len(made) > 1 || len(more) > 1 {
			t.Errorf("it has made %v, %v", made, more)
		}
	})
}
