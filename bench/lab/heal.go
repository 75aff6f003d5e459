package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"kuorum/internal/host"
)

// damage is a script that removes something of a node's network for pods.
type damage struct{ name, script string }

func damages() []damage {
	const (
		overlay  = `for link in $(ip -o link | grep -o 'flannel[^:]*'); do `
		lastRule = `nft delete rule $chain handle $(nft -a list chain $chain | awk '/handle/ {last = $NF} END {print last}'); done`
	)
	return []damage{
		{"link", overlay + `ip link delete $link; done`},
		{"pod-link", `for link in $(ls /sys/class/net | grep ^veth); do ip link delete $link; done`},
		{"routes", `ip route flush root 10.244.0.0/16 proto boot; ip -6 route flush root fd00::/8 proto boot`},
		{"neighbours", overlay + `ip neighbour flush dev $link nud permanent; done`},
		{"ruleset", `nft flush ruleset`},
		{"ruleset-and-agent", `nft flush ruleset; pkill -KILL -f '^[^ ]*kuorum agent'`},
		{"rules", `for chain in 'ip kube-proxy services' 'ip flannel-ipv4 postrtg' 'inet kuorum-policy ingress' 'ip kuorum-dns output'; do ` + lastRule},
		{"cni", `rm /etc/cni/net.d/*`},
	}
}

// inventory sums up all that a damage may take away. Its words are sorted: the kernel lists sets and chains in no fixed order.
const inventory = `{ nft --stateless list ruleset; ip -o address | awk '!/fe80/ {print $2, $4}'; ip route; ip -6 route | grep -v '^fe80'
ip neighbour show nud permanent; bridge fdb show | grep dst; cat /etc/cni/net.d/*; } 2>&1 | tr -s ' ,\t{}' '\n' | sort | cksum`

// everybody is a policy that has rules and forbids nothing.
const everybody = `{"apiVersion":"networking.k8s.io/v1","kind":"NetworkPolicy","metadata":{"name":"everybody"},"spec":{"podSelector":{},"ingress":[{}]}}`

// heal tells how long after each damage a worker has all that it had, and its pod is reached from another node; n times. network has fields of spec.network.
func (b bench) heal(names string, n int, network string) error {
	chosen, err := choose(names, damages(), func(d damage) string { return d.name })
	if err != nil {
		return err
	}
	if err := b.upAs("{servers: 1, workers: 1, network: {" + network + "}}"); err != nil {
		return err
	}
	apply := exec.Command("sh", "-c", `echo "$0" | bin/kuorum -c "$1" kubectl apply -f -`, everybody, b.name)
	if out, err := apply.CombinedOutput(); err != nil {
		return fmt.Errorf("cannot make a NetworkPolicy: %w: %s", err, out)
	}
	pods, err := b.pair()
	if err != nil {
		return err
	}
	figures := map[string][]float64{}
	for range n {
		for _, d := range chosen {
			<-time.After(2*time.Second + rand.N(5*time.Second)) //nolint:gosec // at any moment between two looks of the agent
			took, err := b.repair(d, pods)
			if err != nil {
				return fmt.Errorf("%s: %w", d.name, err)
			}
			figures[d.name] = append(figures[d.name], took.Seconds())
		}
	}
	table(fmt.Sprintf("until a node is whole again, %d runs, s", n), figures)
	return nil
}

// upAs brings the lab up with that spec of cluster.yaml.
func (b bench) upAs(spec string) error {
	dir, err := os.MkdirTemp("", "kuorum-bench-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	file := filepath.Join(dir, "cluster.yaml")
	text := fmt.Appendf(nil, "apiVersion: kuorum.dev/v1alpha1\nkind: Cluster\nmetadata: {name: %s}\nspec: %s\n", b.name, spec)
	if err := os.WriteFile(file, text, 0o600); err != nil {
		return err
	}
	_, err = b.kuorum("up", "-f", file, "--no-kubeconfig")
	return err
}

// repair does one damage, and tells how long it lasts.
func (b bench) repair(d damage, pods [2]end) (time.Duration, error) {
	onWorker := func(script string) (string, error) {
		out, err := exec.Command("bin/kuorum", "-c", b.name, "lab", "console", "w1", "--", "sh", "-c", script).CombinedOutput()
		if err != nil {
			return "", fmt.Errorf("cannot run %q: %w: %s", script, err, out)
		}
		return string(out), nil
	}
	whole, err := onWorker(inventory)
	if err != nil {
		return 0, err
	}
	begun := time.Now()
	left, err := onWorker(d.script + "\n" + inventory)
	if err != nil {
		return 0, err
	}
	if left == whole {
		fmt.Fprintf(os.Stderr, "%s: nothing was missing a moment later\n", d.name)
	}
	for ; time.Since(begun) < time.Minute; <-time.After(100 * time.Millisecond) {
		if has, err := onWorker(inventory); err != nil || has == whole && reaches(pods[0], pods[1]) {
			return time.Since(begun), err
		}
	}
	return 0, errors.New("the node is not whole after a minute")
}

// reaches tells whether a pod, in which nothing listens, refuses the connection of another.
func reaches(from, to end) bool {
	namespace, err := os.Open(from.namespace)
	if err != nil {
		return false
	}
	defer namespace.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	_, err = host.DialIn(ctx, namespace, "tcp", to.address+":80")
	return errors.Is(err, syscall.ECONNREFUSED)
}
