//go:build lab

package export

import (
	"bytes"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
)

// written are the files of a kind on the disk; dir has them directly.
func written(t *testing.T, p Plan, k Kind) (dir string) {
	t.Helper()
	root := t.TempDir()
	for _, f := range filesOf(t, p, k) {
		write(t, filepath.Join(root, f.Path), f)
	}
	return filepath.Join(root, string(k))
}

func write(t *testing.T, at string, f File) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(at), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(at, f.Data, f.Mode); err != nil {
		t.Fatal(err)
	}
}

// run is what a program says, which must be content.
func run(t *testing.T, dir, name string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "ANSIBLE_INVENTORY_UNPARSED_FAILED=1", "HOME="+t.TempDir())
	var complaints bytes.Buffer
	cmd.Stderr = &complaints
	out, err := cmd.Output()
	if err != nil {
		t.Errorf("%s %s: %v\n%s%s", name, strings.Join(args, " "), err, out, complaints.Bytes())
	}
	return string(out) + complaints.String()
}

// all are the files below a directory that are called like that.
func all(t *testing.T, dir, pattern string) []string {
	t.Helper()
	var found []string
	err := filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		if ok, _ := filepath.Match(pattern, filepath.Base(path)); ok {
			found = append(found, path)
		}
		return err
	})
	if err != nil || len(found) == 0 {
		t.Fatalf("no %s below %s: %v", pattern, dir, err)
	}
	return found
}

// TestRealUserData: cloud-init takes that of two machines of each role, which are as all
// others are.
func TestRealUserData(t *testing.T) {
	t.Parallel()
	for name, p := range plans(t) {
		dir, seen := written(t, p, CloudInit), map[cluster.Role]int{}
		for _, n := range p.Spec.Spec.Nodes {
			if seen[n.Role]++; seen[n.Role] > 2 {
				continue
			}
			file := filepath.Join(dir, n.Name+".yaml")
			if said := run(t, "", "cloud-init", "schema", "--config-file", file); !strings.Contains(said, "Valid cloud-config") {
				t.Errorf("%s: %s", name, said)
			}
		}
	}
}

func TestRealInventory(t *testing.T) {
	t.Parallel()
	for name, p := range plans(t) {
		said := run(t, written(t, p, Ansible), "ansible-inventory", "-i", "inventory.yaml", "--list")
		var list struct {
			Servers struct{ Hosts []string } `json:"kube_control_plane"`
			Pods    struct{ Hosts []string } `json:"kube_node"`
		}
		if err := json.Unmarshal([]byte(said), &list); err != nil {
			t.Errorf("%s: %v\n%s", name, err, said)
		}
		if len(list.Servers.Hosts) != len(p.Spec.Servers()) || name == "zones" && slices.Contains(list.Pods.Hosts, "cp1") {
			t.Errorf("%s: the groups are %+v", name, list)
		}
	}
}

func TestRealVagrantfile(t *testing.T) {
	t.Parallel()
	for name, p := range plans(t) {
		if said := run(t, written(t, p, Vagrant), "vagrant", "validate", "--ignore-provider"); !strings.Contains(said, "validated successfully") {
			t.Errorf("%s: %s", name, said)
		}
	}
}

func TestRealBalancers(t *testing.T) {
	t.Parallel()
	for name, p := range plans(t) {
		dir := written(t, p, Balancer)
		for _, file := range all(t, dir, "haproxy.cfg") {
			run(t, "", "haproxy", "-c", "-f", file)
		}
		if name != "name" && name != "foreign" && name != "own" { // there HAProxy is alone
			takesKeepalived(t, dir)
		}
		if name == "vip" {
			takesKeepalived(t, written(t, p, Kubeadm))
		}
	}
}

func takesKeepalived(t *testing.T, dir string) {
	t.Helper()
	for _, file := range all(t, dir, "keepalived.conf") {
		run(t, "", "keepalived", "-t", "-f", file)
	}
}

// TestRealUnits: systemd says nothing of any of them, where their programs are and
// Debian has its own.
func TestRealUnits(t *testing.T) {
	t.Parallel()
	var tools []File
	for _, path := range []string{"/usr/bin/mkdir", "/usr/bin/sh", "/usr/bin/kill", "/usr/sbin/ip"} {
		data, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		tools = append(tools, File{path, data, 0o755})
	}
	for name, p := range plans(t) {
		dir := written(t, p, ByHand)
		for _, n := range p.Spec.Spec.Nodes {
			root := filepath.Join(dir, n.Name)
			if err := os.CopyFS(filepath.Join(root, "usr/lib/systemd/system"), os.DirFS("/usr/lib/systemd/system")); err != nil {
				t.Fatal(err)
			}
			for _, tool := range tools {
				write(t, filepath.Join(root, tool.Path), tool)
			}
			var units []string
			for _, c := range programsOf(p.Spec, n) {
				write(t, filepath.Join(root, c.Path), File{Data: []byte("#!/bin/sh\n"), Mode: 0o755})
				units = append(units, c.Name+".service")
			}
			if said := run(t, "", "systemd-analyze", append([]string{"verify", "--man=no", "--root=" + root}, units...)...); said != "" {
				t.Errorf("%s: %s", name, said)
			}
		}
	}
}

// TestRealScripts: the shell can read all scripts, and all that people are to type.
func TestRealScripts(t *testing.T) {
	t.Parallel()
	typed := regexp.MustCompile("(?s)```sh\n(.*?)```")
	for name, p := range plans(t) {
		for _, f := range filesOf(t, p, Kinds()...) {
			var scripts []string
			switch filepath.Ext(f.Path) {
			case ".sh":
				scripts = append(scripts, string(f.Data))
			case ".md":
				for _, block := range typed.FindAllSubmatch(f.Data, -1) {
					scripts = append(scripts, string(block[1]))
				}
				if len(scripts) == 0 {
					t.Errorf("%s: %s has nothing to type", name, f.Path)
				}
			}
			for _, script := range scripts {
				cmd := exec.CommandContext(t.Context(), "bash", "-n")
				cmd.Stdin = strings.NewReader(script)
				if out, err := cmd.CombinedOutput(); err != nil || len(out) > 0 {
					t.Errorf("%s: %s: %v: %s\n%s", name, f.Path, err, out, script)
				}
			}
		}
	}
}

// TestRealCertificates: openssl makes by the script what internal/pki makes, and HAProxy
// finds its authority.
func TestRealCertificates(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"etcd", "haproxy"} {
		p := plans(t)[name]
		dir := written(t, p, ByHand)
		run(t, "", "sh", filepath.Join(dir, "certificates.sh"))
		want, err := identities(p.Spec)
		if err != nil {
			t.Fatal(err)
		}
		for _, id := range want {
			etc := filepath.Join(dir, id.Node.Name, component.EtcDir)
			for file := range filesMade(id) {
				if _, err := os.Stat(filepath.Join(dir, id.Node.Name, file)); err != nil {
					t.Errorf("%s: %v", name, err)
				}
			}
			for _, c := range id.Certificates {
				ext := map[bool]string{false: ".crt", true: ".pem"}[c.WithKey]
				data, err := os.ReadFile(filepath.Join(etc, c.Path+ext))
				if err != nil {
					t.Fatal(err)
				}
				got, err := certificateOf(data)
				got.Path, got.WithKey = c.Path, c.WithKey
				if diff := cmp.Diff(c, got); diff != "" || err != nil {
					t.Errorf("%s: %s of %s: %v (-kuorum +openssl):\n%s", name, c.Path, id.Node.Name, err, diff)
				}
				signed(t, data, filepath.Join(dir, "keys", c.Authority+".crt"))
			}
		}
		for _, n := range p.Spec.Balancers() {
			file := filepath.Join(dir, n.Name, component.EtcDir, "components/haproxy.cfg")
			data, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			here := bytes.ReplaceAll(data, []byte(component.EtcDir), []byte(filepath.Join(dir, n.Name, component.EtcDir)))
			write(t, file, File{Data: here, Mode: 0o600})
			run(t, "", "haproxy", "-c", "-f", file)
		}
	}
}

// signed checks a certificate as programs do.
func signed(t *testing.T, data []byte, authority string) {
	t.Helper()
	root, err := os.ReadFile(authority)
	if err != nil {
		t.Fatal(err)
	}
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
	options.Roots.AppendCertsFromPEM(root)
	block, _ := pem.Decode(data)
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := cert.Verify(options); err != nil {
		t.Errorf("%s: %v", cert.Subject, err)
	}
}

// TestRealPodNetwork: the steps change flannel's own manifest as the spec says.
func TestRealPodNetwork(t *testing.T) {
	t.Parallel()
	var module struct{ Dir string }
	said := run(t, "../../upstream/flannel", "go", "mod", "download", "-json", "github.com/flannel-io/flannel")
	if err := json.Unmarshal([]byte(said), &module); err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	manifest, err := os.ReadFile(filepath.Join(module.Dir, "Documentation/kube-flannel.yml"))
	if err != nil {
		t.Fatal(err)
	}
	steps := string(find(t, filesOf(t, plans(t)["foreign"], Kubeadm), "kubeadm/STEPS.md").Data)
	edit := regexp.MustCompile(`(?s)\nsed -i -e 's\|"Network".*?kube-flannel.yml\n`).FindString(steps)
	dir := t.TempDir()
	write(t, filepath.Join(dir, "kube-flannel.yml"), File{Data: manifest, Mode: 0o644})
	run(t, dir, "bash", "-c", edit)
	changed, err := os.ReadFile(filepath.Join(dir, "kube-flannel.yml"))
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{`"Network": "10.244.0.0/16",`, `"EnableNFTables": true,`, `"Type": "host-gw"`, `- {name: FLANNELD_IFACE, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}`} {
		if !regexp.MustCompile(`(?m)^ *` + regexp.QuoteMeta(line) + `$`).Match(changed) {
			t.Errorf("flannel is not told %s:\n%s", line, changed)
		}
	}
	documents(t, File{Path: "kube-flannel.yml", Data: bytes.TrimPrefix(changed, []byte("---\n"))})
}

// TestRealKubeadm: kubeadm of the release that kuorum carries takes each machine's file.
func TestRealKubeadm(t *testing.T) {
	t.Parallel()
	kubeadm := buildKubeadm(t)
	for _, p := range plans(t) {
		for _, file := range all(t, written(t, p, Kubeadm), "kubeadm.yaml") {
			if said := run(t, "", kubeadm, "config", "validate", "--config", file); strings.TrimSpace(said) != "ok" {
				t.Errorf("%s: %s", file, said)
			}
		}
	}
}

// buildKubeadm builds it from the module that upstream/kubernetes pins. It needs two
// modules that kuorum's own programs do not: they go into a copy of go.sum.
func buildKubeadm(t *testing.T) string {
	t.Helper()
	const pins = "../../upstream/kubernetes"
	dir := t.TempDir()
	for _, name := range []string{"go.mod", "go.sum"} {
		data, err := os.ReadFile(filepath.Join(pins, name))
		if err != nil {
			t.Fatal(err)
		}
		write(t, filepath.Join(dir, name), File{Data: data, Mode: 0o644})
	}
	program := filepath.Join(dir, "kubeadm")
	cmd := exec.CommandContext(t.Context(), "go", "build", "-trimpath", "-gcflags=all=-dwarf=false", "-ldflags=-s -w",
		"-mod=mod", "-modfile="+filepath.Join(dir, "go.mod"), "-o", program, "k8s.io/kubernetes/cmd/kubeadm")
	cmd.Dir = pins
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("cannot build kubeadm: %v\n%s", err, out)
	}
	return program
}
