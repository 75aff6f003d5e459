package attachment

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"kuorum/internal/nftable"
)

// cache matches the files in which containerd, by libcni, keeps how it has attached each pod to our network. One is written when
// all plugins have added the pod, and removed when all have deleted it.
const cache = "/var/lib/cni/results/kuorum-*"

// HostPortTable is the name of portmap's own in nftables, in each family.
const HostPortTable = "cni_hostport"

// pod is such a file, of the kind cniCacheV1.
type pod struct {
	ID           string `json:"containerId"` // of its sandbox
	Config       []byte `json:"config"`      // the list of plugins
	Link         string `json:"ifName"`
	Namespace    string `json:"netns"` // a path
	Capabilities struct {
		Ports []port `json:"portMappings"`
	} `json:"capabilityArgs"`
	Result json.RawMessage `json:"result"`
}

type port struct {
	HostPort      int    `json:"hostPort"`
	ContainerPort int    `json:"containerPort"`
	Protocol      string `json:"protocol"`
	HostIP        string `json:"hostIP,omitempty"`
}

// odd tells that the port is bound to what is no address. The API lets that through, and portmap writes it into its script for nft as it is.
func (p port) odd() bool { return p.HostIP != "" && net.ParseIP(p.HostIP) == nil }

// withPorts are those of the pods that have hostPorts, and no odd one.
func withPorts(pods []pod) []pod {
	return slices.DeleteFunc(slices.Clone(pods), func(p pod) bool {
		return len(p.Capabilities.Ports) == 0 || slices.ContainsFunc(p.Capabilities.Ports, port.odd)
	})
}

// cached are the pods that run. A file that cannot be read is being written or removed; one without its network
// namespace is from before the machine started, and waits for kubelet to clear it away.
func cached(pattern string) (pods []pod) {
	files, _ := filepath.Glob(pattern) // it fails for a malformed pattern only
	for _, file := range files {
		var p pod
		if text, err := os.ReadFile(file); err != nil || json.Unmarshal(text, &p) != nil {
			continue
		}
		if _, err := os.Stat(p.Namespace); err == nil {
			pods = append(pods, p)
		}
	}
	return pods
}

func (p pod) among(pods []pod) bool {
	return slices.ContainsFunc(pods, func(other pod) bool { return other.ID == p.ID })
}

// rules is how many portmap writes for the pod: where that has an address of the family, one for each port that is not bound to the other.
func (p pod) rules(f nftable.Family) (n int) {
	of := func(a netip.Addr) bool { return a.Is4() == (f == nftable.IP) }
	if !slices.ContainsFunc(p.result().IPs, func(a address) bool { return of(a.Address.Addr()) }) {
		return 0
	}
	for _, port := range p.Capabilities.Ports {
		if bound, _ := netip.ParseAddr(port.HostIP); port.HostIP == "" || of(bound.Unmap()) {
			n++
		}
	}
	return n
}

// owners are read from the rules: portmap has the ID as their comment.
func owners(f nftable.Family) ([]string, error) {
	return nftable.Table{Family: f, Name: HostPortTable}.Comments(0, "hostports")
}

// request is what a runtime makes of the list for one plugin (CNI specification 1.0, section 3).
func (p pod) request() ([]byte, error) {
	var list struct {
		CNIVersion, Name string
		Plugins          []map[string]any
	}
	if err := json.Unmarshal(p.Config, &list); err != nil {
		return nil, err
	}
	i := slices.IndexFunc(list.Plugins, func(plugin map[string]any) bool { return plugin["type"] == "portmap" })
	if i < 0 {
		return nil, errors.New("it was started without that plugin")
	}
	own := list.Plugins[i]
	own["cniVersion"], own["name"], own["runtimeConfig"], own["prevResult"] = list.CNIVersion, list.Name, p.Capabilities, p.Result
	return json.Marshal(own)
}

// plugin is the path of portmap.
type plugin string

// callPatience is for a busy machine: a call takes some tens of milliseconds.
const callPatience = time.Minute

func (path plugin) call(ctx context.Context, command string, p pod) error {
	request, err := p.request()
	if err != nil {
		return fmt.Errorf("cannot call portmap for the sandbox %s: %w", p.ID, err)
	}
	ctx, cancel := context.WithTimeout(ctx, callPatience)
	defer cancel()
	cmd := exec.CommandContext(ctx, string(path))
	cmd.Env = append(cmd.Environ(), // it looks for nft in the PATH
		"CNI_COMMAND="+command, "CNI_CONTAINERID="+p.ID, "CNI_NETNS="+p.Namespace, "CNI_IFNAME="+p.Link, "CNI_PATH="+filepath.Dir(string(path)))
	cmd.Stdin, cmd.WaitDelay = bytes.NewReader(request), time.Second
	if said, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("cannot have portmap %s the sandbox %s: %w: %.1000s", command, p.ID, err, bytes.TrimSpace(said))
	}
	return nil
}
