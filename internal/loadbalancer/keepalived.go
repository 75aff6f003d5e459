package loadbalancer

import (
	"fmt"
	"strings"
)

const keepalivedFile = `# keepalived on %[1]s, which shares the address of the API of cluster %[2]s with others,
# by "kuorum lb config keepalived". Try it there with: keepalived -t -f keepalived.conf
# VRRP has no secrets: whoever can send from a peer's address can take the virtual IP.
# TLS passes through, so that leads clients astray, but tells nobody what they say.

global_defs {
    router_id %[1]s
    # Version 2 has no intervals below a second.
    vrrp_version 3
    # Advertisements are on time when the machine is busy, too.
    vrrp_rt_priority 50
    # With the 10 ms at a time that are the default the kernel kills it on a slow machine.
    vrrp_rlimit_rttime 1000000
    # Neighbours that missed where the address is now are told again after a second,
    # and every ten seconds from then on.
    vrrp_garp_master_delay 1
    vrrp_garp_master_refresh 10
    # Of two that have the address the one that yields says so, and the other tells the
    # neighbours again. Else they go on sending to a machine that has it no more.
    vrrp_higher_prio_send_advert true
    enable_script_security
    # With any other user "keepalived -t" of version 2.2 ends itself.
    script_user root
}

%[3]s    interval 1
    timeout 1
    fall %[12]d
    rise 2
}

%[10]svrrp_instance kubernetes_api {
    # All begin as backups, and who has the address keeps it while it is well: each
    # move of it ends the connections of all clients.
    state BACKUP
    nopreempt
    interface %[4]s
    # No other virtual router of this network may have the number.
    virtual_router_id %[5]d
    # Another one on each machine, by the order of their addresses.
    priority %[6]d
    # A machine that was silent for three of these has lost the address.
    advert_int %[7]s
%[8]s%[9]s    track_script {
        %[13]s
    }
%[11]s}
`

// What machines of neighbouring rank have between their priorities: of two that
// wait for the same silence the second waits a twenty-fifth of an interval longer.
const (
	firstPriority = 200
	priorityStep  = 10
)

func keepalived(p Plan) []byte {
	r := p.Router
	var yield, track string
	if r.Yield != "" {
		yield, track = fmt.Sprintf(yieldFile, r.Yield), "    track_file {\n        elsewhere\n    }\n"
	}
	name, check, fall := r.health()
	return fmt.Appendf(nil, keepalivedFile, r.Name, p.Cluster, check, r.Interface, r.ID, r.priority(),
		seconds(r.Interval), r.peers(), r.addresses(), yield, track, fall, name)
}

const yieldFile = `# While this says anything but 0 the address is left to others: by it the agent
# of this machine moves the address.
track_file elsewhere {
    file "%s"
    weight 0
}

`

// health is how keepalived knows that this machine may have the address, and after how many
// seconds without an answer it may not.
func (r Router) health() (name, check string, fall int) {
	const script = "vrrp_script %s {\n    script \"" + CurlPath + " %s\"\n"
	if !r.API.IsValid() {
		name = "haproxy"
		return name, "# HAProxy lives and reaches an API server. Where that is not so on any machine,\n# none has the address, until it is so again. A busy one may miss an answer.\n" +
			fmt.Sprintf(script, name, "-sf -o /dev/null --max-time 0.8 "+HealthURL), 2
	}
	name = "apiserver"
	return name, "# This machine's API server is ready. Where that is not so on any machine, none has\n# the address, until it is so again. A busy one may miss an answer.\n" +
		fmt.Sprintf(script, name, "-skf -o /dev/null --max-time 0.8 https://"+r.API.String()+"/readyz"), 3
}

// priority is what this machine advertises.
func (r Router) priority() int { return firstPriority - priorityStep*r.rank() }

// addresses are the blocks that say what is held.
func (r Router) addresses() string {
	const block = "    %s {\n        %s/%d%s\n    }\n"
	text := fmt.Sprintf(block, "virtual_ipaddress", r.Address, r.Address.BitLen(), "")
	if !r.Second.IsValid() {
		return text
	}
	return text + "    # An advertisement has one family. The machine's own connections do not come from here.\n" +
		fmt.Sprintf(block, "virtual_ipaddress_excluded", r.Second, r.Second.BitLen(), " preferred_lft 0")
}

// peers says who is spoken to. Without any keepalived takes unicast words for multicast.
func (r Router) peers() string {
	if r.Multicast {
		return fmt.Sprintf("    # By multicast: anybody on the link is heard.\n    mcast_src_ip %s\n    track_src_ip\n", r.Self)
	}
	if len(r.Peers) == 0 {
		return ""
	}
	var b strings.Builder
	fmt.Fprintf(&b, "    # Some networks lose multicast. The peers are named, and nobody else is heard. A machine\n    # that has lost its own address cannot be heard itself, and gives the virtual IP up.\n    unicast_src_ip %s\n    track_src_ip\n    check_unicast_src\n", r.Self)
	b.WriteString("    # Nor is who has come by a router: a pod can write any source address.\n    unicast_peer {\n")
	for _, peer := range r.Peers {
		fmt.Fprintf(&b, "        %s min_ttl 255\n", peer)
	}
	b.WriteString("    }\n")
	if r.Self.Is6() {
		// keepalived would send with the kernel's default and take 255 only.
		b.WriteString("    unicast_ttl 255\n")
	}
	return b.String()
}

// rank is the place of this machine among all, by their addresses. All machines
// come to the same order, whichever of them is Self.
func (r Router) rank() int {
	rank := 0
	for _, peer := range r.Peers {
		if peer.Less(r.Self) {
			rank++
		}
	}
	return rank
}
