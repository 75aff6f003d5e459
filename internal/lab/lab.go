// Package lab runs a cluster's machines in namespaces on one host: it boots
// and powers them off, connects them by a switch, leads the host's clients to
// their API, and removes every trace of them. The machines run the real
// program; the host's own network is never touched.
package lab

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"kuorum/internal/bundle"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/host"
	"kuorum/internal/labpki"
	"kuorum/internal/membership"
	"kuorum/internal/pki"
)

// Store is where labs live on this host.
type Store struct {
	Root string // "/var/lib/kuorum"
	Exe  string // path of our own program, shown to the machines
}

// BundleDir is where bundles are unpacked.
func (s Store) BundleDir() string { return filepath.Join(s.Root, "bundle") }

func (s Store) labs() string { return filepath.Join(s.Root, "labs") }

// Lab is one lab on disk. Whether it runs is another question (Running).
type Lab struct {
	Name string
	Spec *cluster.Spec
	// State is what the lab keeps beside its Spec.
	State State

	dir    string
	exe    string
	bundle string // directory of the unpacked bundle its machines use
}

// State is what a lab keeps beside its Spec.
type State struct {
	Port    int       `json:"port"` // on the host's 127.0.0.1
	Created time.Time `json:"created"`
	// FormerPorts are those that it has had before. Kubeconfigs may still lead to them.
	FormerPorts []int `json:"formerPorts,omitempty"`
	// Kubeconfigs are the users' files that have the lab: one for each user and KUBECONFIG
	// that it was brought up with.
	Kubeconfigs []string `json:"kubeconfigs,omitempty"`
}

// namesake tells whether the address of a kubeconfig's entry is that of another lab: one of the same name elsewhere on
// the host (KUORUM_STATE) may have taken the entry. One of another form is this lab's, as a user has changed it.
func (s State) namesake(server string) bool {
	port, err := strconv.Atoi(strings.TrimPrefix(server, onHost))
	return err == nil && s.Port != 0 && port != s.Port && !slices.Contains(s.FormerPorts, port)
}

// onHost is the address of a lab's API, but for its port.
const onHost = "https://127.0.0.1:"

// ErrNoLab says that there is no lab of that name.
var ErrNoLab = errors.New("there is no such lab")

// Open reads the lab of that name. A lab whose creation was interrupted
// before it was complete counts as none (ErrNoLab).
func (s Store) Open(name string) (*Lab, error) {
	l := s.lab(name)
	data, err := os.ReadFile(l.path("state.json"))
	if errors.Is(err, fs.ErrNotExist) || !isName(name) {
		return nil, fmt.Errorf("cannot open lab %q: %w", name, ErrNoLab)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot open lab %q: %w", name, err)
	}
	if err := json.Unmarshal(data, &l.State); err != nil {
		return nil, fmt.Errorf("cannot read %s: %w", l.path("state.json"), err)
	}
	text, err := os.ReadFile(l.path("cluster.yaml"))
	if err != nil {
		return nil, fmt.Errorf("cannot open lab %q: %w", name, err)
	}
	if l.Spec, err = cluster.Parse(l.path("cluster.yaml"), text); err != nil {
		return nil, err
	}
	return l, nil
}

// Names lists the labs of this host in order of name, those whose creation or
// removal was interrupted included. What else is in their directory is not ours to remove.
func (s Store) Names() ([]string, error) {
	entries, err := os.ReadDir(s.labs())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot list labs: %w", err)
	}
	var names []string
	for _, e := range entries {
		if name := strings.TrimSuffix(e.Name(), verbLock); isName(name) && s.lab(name).hasTraces() {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// isName is false for what a path would make another lab of, or the directory of all.
func isName(name string) bool { return name != "" && !strings.ContainsAny(name, "./") }

// The names of two files beside a lab's directory end so.
const (
	// verbLock keeps two of up and down from working on it at a time. It comes first and goes last.
	verbLock = ".lock"
	// lastState is its state.json while it is removed: that tells which kubeconfigs still have it.
	lastState = ".removed"
)

func (s Store) lab(name string) *Lab {
	return &Lab{Name: name, dir: filepath.Join(s.labs(), name), exe: s.Exe}
}

// create writes a new lab down: its Spec, its authorities and every machine's
// own files. state.json is written last and makes the lab exist; whatever an
// interrupted creation left is replaced. external is what is shown to an etcd that
// somebody else runs; nil: the cluster has its own.
func (s Store) create(external *pki.ExternalEtcd, spec *cluster.Spec, port int, now time.Time) (*Lab, error) {
	l := s.lab(spec.Metadata.Name)
	l.Spec, l.State = spec, State{Port: port, Created: now.UTC().Truncate(time.Second)}
	if last := l.lastState(); last.Port != 0 { // a down has not come to its end: the next one does the rest
		l.State.Kubeconfigs, l.State.FormerPorts = last.Kubeconfigs, append(last.FormerPorts, last.Port)
	}
	if err := os.RemoveAll(l.path("machines")); err != nil {
		return nil, fmt.Errorf("cannot clear an interrupted lab: %w", err)
	}
	text, err := spec.YAML()
	if err != nil {
		return nil, err
	}
	if err := l.writeKeys(external, now); err != nil {
		return nil, fmt.Errorf("cannot make lab %q: %w", l.Name, err)
	}
	if err := host.WriteFile(l.path("cluster.yaml"), text, 0o644); err != nil {
		return nil, err
	}
	return l, l.writeState()
}

func (l *Lab) writeState() error {
	state, err := json.MarshalIndent(l.State, "", "  ")
	if err != nil {
		return fmt.Errorf("cannot write the lab's state: %w", err)
	}
	return host.WriteFile(l.path("state.json"), append(state, '\n'), 0o644)
}

func (l *Lab) writeKeys(external *pki.ExternalEtcd, now time.Time) error {
	set, err := pki.NewSet(now)
	if err != nil {
		return err
	}
	set.External = external
	set.LeafLife = time.Duration(l.Spec.Spec.Certificates.Life)
	for _, node := range l.Spec.Spec.Nodes {
		if err := l.writeNode(set, node, now); err != nil {
			return err
		}
	}
	return l.ownKeys().Write(set, now)
}

func (l *Lab) ownKeys() labpki.Host {
	return labpki.Host{Authorities: l.path("pki"), Clients: l.Client(""), Kubeconfig: l.Kubeconfig(), Server: l.Server(), Context: l.Context()}
}

// serverKeys is labpki.Youngest of those of the machines that are servers of the cluster.
func (l *Lab) serverKeys(machines []cluster.Node) (set *pki.Set, of string, err error) {
	var servers []string
	for _, m := range machines {
		if m.Role == cluster.RoleServer && l.isNode(m.Name) {
			servers = append(servers, l.etc(m.Name))
		}
	}
	return labpki.Youngest(servers)
}

// FollowAuthorities takes the authorities as a server of the lab has them on
// its disk, and makes what the host's own clients use anew by them.
func (l *Lab) FollowAuthorities(now time.Time) error {
	set, _, err := l.serverKeys(l.Spec.Spec.Nodes)
	if err != nil {
		return fmt.Errorf("cannot follow the authorities of lab %q: %w", l.Name, err)
	}
	return l.ownKeys().Write(set, now)
}

// letHostIn is FollowAuthorities where that is needed. That no server's keys can be
// read is no error: they are to be powered on, and mend them then.
func (l *Lab) letHostIn(now time.Time) error {
	set, _, err := l.serverKeys(l.Spec.Spec.Nodes)
	if err != nil {
		return nil //nolint:nilerr // the server that is to be powered on says so
	}
	return l.ownKeys().LetIn(set, now)
}

// letNodeIn is labpki.LetNodeIn for one of the machines, which is off. Of servers with the same keys
// it goes by the one that has last heard who is a node.
func (l *Lab) letNodeIn(name string, machines []cluster.Node, now time.Time) (bool, error) {
	set, of, err := l.serverKeys(slices.SortedFunc(slices.Values(machines), func(a, b cluster.Node) int {
		return membership.SpecWritten(l.etc(b.Name)).Compare(membership.SpecWritten(l.etc(a.Name)))
	}))
	if err != nil || !l.isNode(name) {
		return false, err
	}
	server, err := membership.Read(of)
	if err != nil {
		return false, err
	}
	return labpki.LetNodeIn(l.etc(name), name, *set, server.Spec, now)
}

// letIn is letNodeIn for a machine that is about to start. It starts in any case: on its console people can mend it.
func (d *daemon) letIn(name string) {
	var machines []cluster.Node
	for _, m := range d.list() {
		machines = append(machines, m.Node)
	}
	if renewed, err := d.lab.letNodeIn(name, machines, time.Now()); err != nil {
		d.log.Warn("a machine starts with the certificates that it has", "name", name, "error", err)
	} else if renewed {
		d.log.Info("a machine starts with new certificates: it could not have asked for them", "name", name)
	}
}

// writeNode puts a machine's own files on its disk.
func (l *Lab) writeNode(set *pki.Set, node cluster.Node, now time.Time) error {
	files, err := set.NodeFiles(l.Spec, node, now)
	if err != nil {
		return err
	}
	return membership.Disk{Spec: l.Spec, Name: node.Name, Files: files, Initial: component.Founders(l.Spec)}.Write(l.etc(node.Name))
}

// Server is the address of the API as the host's clients see it.
func (l *Lab) Server() string { return onHost + strconv.Itoa(l.State.Port) }

// Context is the name of the lab's context, cluster and user in kubeconfigs.
func (l *Lab) Context() string { return contextName(l.Name) }

// Kubeconfig is the path of the administrator's kubeconfig.
func (l *Lab) Kubeconfig() string { return l.path("admin.conf") }

// UserKubeconfig is the path of what users of kubectl add to that. It may not be there.
func (l *Lab) UserKubeconfig() string { return l.path("kubectl.conf") }

// MachineKubeconfig is where the books look for the administrator's on a machine.
const MachineKubeconfig = "/etc/kubernetes/admin.conf"

// Client is the path of one of the host's own client files: "ca.crt" with
// "endpoint.crt" and "endpoint.key" for the API, and "etcd-ca.crt", "etcd.crt",
// "etcd.key", "agent-ca.crt", "agent.crt" and "agent.key".
func (l *Lab) Client(name string) string { return l.path("clients", name) }

// Disk is the directory below which a machine keeps its own files, such as
// etc/kuorum, also while it is off. Links in it are the machine's: on the host they
// may lead anywhere.
func (l *Lab) Disk(node string) string { return l.machineDir(node) }

// Dir is where the lab itself keeps its files.
func (l *Lab) Dir() string { return l.dir }

// Where a machine's logs are on its Disk, also while it is off.
const (
	LogDir     = "var/log/kuorum" // of its components
	ConsoleLog = "console.log"    // of its init
)

func (l *Lab) path(names ...string) string {
	return filepath.Join(append([]string{l.dir}, names...)...)
}

func (l *Lab) machineDir(node string) string { return l.path("machines", node) }

func (l *Lab) etc(node string) string { return filepath.Join(l.machineDir(node), component.EtcDir) }

// cgroupPath is a control group of this very lab: elsewhere on the host (KUORUM_STATE) there
// may be others of its name. It is the same by whichever link the lab is found.
func (l *Lab) cgroupPath(names ...string) string {
	own := fmt.Sprintf("%s-%08x", l.Name, crc32.ChecksumIEEE([]byte(host.WithoutLinks(l.dir))))
	return filepath.Join(append([]string{"/kuorum", own}, names...)...)
}

// CgroupPath is the control group of a lab, or of a machine of it, for those who measure.
func (s Store) CgroupPath(lab string, names ...string) string { return s.lab(lab).cgroupPath(names...) }

func contextName(lab string) string { return "kuorum-" + lab }

// lockPatience is for who only looks at a lock: he has it for microseconds, unless he loses his processor just then.
const lockPatience = 500 * time.Millisecond

// lock takes a lab's lock file, or fails with EWOULDBLOCK after lockPatience. The kernel lets go of it when
// the holder ends, however it ends.
func lock(path string) (*os.File, error) {
	for end := time.Now().Add(lockPatience); ; <-time.After(processPoll) {
		f, err := tryLock(path) // opened anew: its holder may have removed it
		if !errors.Is(err, syscall.EWOULDBLOCK) || time.Now().After(end) {
			return f, err
		}
	}
}

func tryLock(path string) (*os.File, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, fmt.Errorf("cannot make the lab's directory: %w", err)
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("cannot open %s: %w", path, err)
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot lock %s: %w", path, err), f.Close())
	}
	return f, nil
}

// vacant is nil if nobody holds a lock file, and EWOULDBLOCK if somebody does. It makes no file, and two who look at a time do not see each other.
func vacant(path string) error {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot look at a lock: %w", err)
	}
	return errors.Join(syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB), f.Close())
}

// secondNetwork is that of IPv6 which the lab's machines have, if they do.
func (l *Lab) secondNetwork() netip.Prefix {
	network, _ := netip.ParsePrefix(l.Spec.Spec.Network.IPv6.Nodes) // Validate has seen to it
	return network
}

// builtIn names the bundle that is built into this program; without one it is empty.
func builtIn() string {
	b, err := bundle.Open()
	if err != nil {
		return ""
	}
	return b.Dir("")
}
