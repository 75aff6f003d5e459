package attachment

import (
	"encoding/json"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"kuorum/internal/host"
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
		Ports     []port          `json:"portMappings,omitempty"`
		Bandwidth json.RawMessage `json:"bandwidth,omitempty"`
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

// hasPorts tells that the pod has hostPorts, and no odd one.
func (p pod) hasPorts() bool {
	return len(p.Capabilities.Ports) > 0 && !slices.ContainsFunc(p.Capabilities.Ports, port.odd)
}

func withPorts(pods []pod) []pod {
	return slices.DeleteFunc(slices.Clone(pods), func(p pod) bool { return !p.hasPorts() })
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
	if !slices.ContainsFunc(p.result().IPs, func(a host.PeerAddress) bool { return of(a.Address.Addr()) }) {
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
