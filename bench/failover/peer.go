package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/lab"
)

// peer is HAProxy and keepalived on every server, Debian's, as users run them
// beside kubeadm.
type peer struct {
	haproxy    string
	keepalived string // %[1]s: the guide's state and %[2]d: the priority
}

// The values of kubeadm's guide (docs/ha-considerations.md of kubernetes/kubeadm),
// for the addresses of a lab.
const guideHAProxy = `defaults
    mode http
    option dontlognull
    option http-server-close
    option redispatch
    retries 1
    timeout http-request 10s
    timeout queue 20s
    timeout connect 5s
    timeout client 35s
    timeout server 35s
    timeout http-keep-alive 10s
    timeout check 10s
frontend apiserver
    bind *:8443
    mode tcp
    default_backend apiserverbackend
backend apiserverbackend
    option httpchk
    http-check connect ssl
    http-check send meth GET uri /healthz
    http-check expect status 200
    mode tcp
    balance roundrobin
    server cp1 198.18.0.11:6444 check verify none
    server cp2 198.18.0.12:6444 check verify none
    server cp3 198.18.0.13:6444 check verify none
`

const guideKeepalived = `global_defs {
    router_id LVS_DEVEL
    enable_script_security
    script_user root
}
vrrp_script check_apiserver {
    script "/etc/keepalived/check_apiserver.sh"
    interval 3
    weight -2
    fall 10
    rise 2
}
vrrp_instance VI_1 {
    state %s
    interface eth0
    virtual_router_id 51
    priority %d
    authentication {
        auth_type PASS
        auth_pass 42
    }
    virtual_ipaddress {
        198.18.0.253
    }
    track_script {
        check_apiserver
    }
}
`

// What can be tuned by hand: advertisements every 100 ms, and as often a check whether a server's
// kernel accepts a connection, which ends the sessions of one that does not. /readyz is asked apart, each second,
// and decides who gets new ones: HAProxy makes a TLS handshake for each question, and ten a second, with a limit
// to match, have it end the sessions of servers that are well as soon as processors are short. The price: an
// API server that is frozen alone keeps the sessions that it has. A server that is back leaves the address where it is.
const tunedHAProxy = `defaults
    mode tcp
    option dontlognull
    option redispatch
    retries 2
    timeout connect 100ms
    timeout client 1h
    timeout server 1h
frontend apiserver
    bind *:8443
    default_backend alive
backend alive
    default-server check inter 100ms fastinter 50ms fall 2 rise 2 on-marked-down shutdown-sessions
    use-server cp1 if { srv_is_up(ready/cp1) } { rand(3) eq 0 }
    use-server cp2 if { srv_is_up(ready/cp2) } { rand(2) eq 0 }
    use-server cp3 if { srv_is_up(ready/cp3) }
    use-server cp2 if { srv_is_up(ready/cp2) }
    use-server cp1 if { srv_is_up(ready/cp1) }
    server cp1 198.18.0.11:6444
    server cp2 198.18.0.12:6444
    server cp3 198.18.0.13:6444
backend ready
    option httpchk
    http-check connect ssl
    http-check send meth GET uri /readyz
    http-check expect status 200
    default-server check verify none inter 1s fall 2 rise 1
    server cp1 198.18.0.11:6444
    server cp2 198.18.0.12:6444
    server cp3 198.18.0.13:6444
`

const tunedKeepalived = `global_defs {
    enable_script_security
    script_user root
    vrrp_version 3
    vrrp_rt_priority 50
}
vrrp_script check_balancer {
    script "/usr/bin/pgrep -x haproxy"
    interval 1
    fall 1
    rise 2
}
vrrp_instance VI_1 {
    state BACKUP
    nopreempt
    interface eth0
    virtual_router_id 51
    priority %[2]d
    advert_int 0.1
    virtual_ipaddress {
        198.18.0.253
    }
    track_script {
        check_balancer
    }
}
`

const checkScript = `#!/bin/sh
curl -sfk --max-time 2 https://localhost:8443/healthz -o /dev/null
`

// findPeerPrograms is for before the first round: a peer's may come many minutes later.
func findPeerPrograms() error {
	for _, name := range []string{"haproxy", "keepalived"} {
		if _, err := exec.LookPath(name); err != nil {
			return fmt.Errorf("the peers cannot run: %w; install it: go run ./cmd/mkbundle needs tests", err)
		}
	}
	return nil
}

// start runs both programs on machines; they end with those.
func (p *peer) start(ctx context.Context, s system, machines ...string) error {
	for _, name := range machines {
		state, priority := "BACKUP", 100
		if name == "cp1" {
			state, priority = "MASTER", 101
		}
		files := map[string]string{
			"/etc/haproxy/haproxy.cfg":           p.haproxy,
			"/etc/keepalived/keepalived.conf":    fmt.Sprintf(p.keepalived, state, priority),
			"/etc/keepalived/check_apiserver.sh": checkScript,
		}
		script := []string{"set -e", "mkdir -p /etc/haproxy /etc/keepalived"}
		for path, text := range files {
			script = append(script, "cat > "+path+" <<'EOF'\n"+strings.TrimRight(text, "\n")+"\nEOF")
		}
		script = append(script,
			"chmod 755 /etc/keepalived/check_apiserver.sh; chmod 644 /etc/keepalived/keepalived.conf",
			"haproxy -c -q -f /etc/haproxy/haproxy.cfg",
			"setsid haproxy -D -p /run/haproxy.pid -f /etc/haproxy/haproxy.cfg </dev/null >/dev/null 2>&1",
			"setsid keepalived -f /etc/keepalived/keepalived.conf </dev/null >/dev/null 2>&1")
		if _, err := s.on(ctx, "lab", "console", name, "--", "sh", "-c", strings.Join(script, "\n")); err != nil {
			return err
		}
		if err := p.join(s, name); err != nil {
			return err
		}
	}
	return nil
}

// stop tells both programs of a machine to end at the same moment, as systemd does as that shuts down.
func (p *peer) stop(ctx context.Context, s system, machine string) error {
	_, err := s.on(ctx, "lab", "console", machine, "--", "sh", "-c", "kill $(cat /run/keepalived.pid /run/haproxy.pid)")
	return err
}

// join puts the programs into the machine's control group, so that they freeze
// with it: what a console starts is in none.
func (p *peer) join(s system, machine string) error {
	hierarchies, err := host.MountedHierarchies()
	if err != nil {
		return err
	}
	// Those that share processors out are left alone: keepalived is a realtime process, which
	// a group of v1 does not take.
	hierarchies = slices.DeleteFunc(hierarchies, func(h host.Hierarchy) bool { return !h.V2 && !strings.Contains(h.Options, "freezer") })
	group := host.NewCgroup(hierarchies, lab.Store{Root: "/var/lib/kuorum"}.CgroupPath(s.lab(), machine))
	members := group.PIDs()
	if len(members) == 0 {
		return fmt.Errorf("%s has no processes", machine)
	}
	inside, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", members[0]))
	if err != nil {
		return err
	}
	joined := 0
	for begun := time.Now(); joined < 3 && time.Since(begun) < 5*time.Second; time.Sleep(100 * time.Millisecond) { // HAProxy, and keepalived with its worker
		if joined, err = addAll(group, inside); err != nil {
			return err
		}
	}
	if joined < 3 {
		return fmt.Errorf("%d processes of HAProxy and keepalived run on %s", joined, machine)
	}
	return nil
}

// addAll puts those of a machine's network into its group, and tells how many there are.
func addAll(group *host.Cgroup, inside string) (joined int, err error) {
	found, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		return 0, err
	}
	for _, dir := range found {
		name, _ := os.ReadFile(dir + "/comm") // it may have ended
		network, _ := os.Readlink(dir + "/ns/net")
		if network != inside || !slices.Contains([]string{"haproxy", "keepalived"}, strings.TrimSpace(string(name))) {
			continue
		}
		pid, err := strconv.Atoi(filepath.Base(dir))
		if err != nil {
			return 0, err
		}
		if err := group.Add(pid); err != nil {
			return 0, err
		}
		joined++
	}
	return joined, nil
}
