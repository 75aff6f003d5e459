package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"kuorum/internal/component"
)

// plain makes two machines on a switch, in /run/netns, with what flannel (VXLAN, --ip-masq) and the CNI plugin bridge make for a pod on
// each. They have nothing else: no kube-proxy, and none of our rules.
const plain = `set -e
ip netns add switch
ip -n switch link add sw0 up type bridge
for n in 1 2; do
	other=$((3 - n))
	ip netns add node$n
	ip netns add pod$n
	ip -n switch link add port$n up master sw0 type veth peer name eth0 netns node$n
	ip -n node$n -batch - <<-END
		address add 198.18.0.$n/24 dev eth0
		link set eth0 up
		link add flannel.1 address 2:0:0:0:0:$n mtu 1450 up type vxlan id 1 local 198.18.0.$n dev eth0 dstport 8472 nolearning
		address add 10.244.$n.0/32 dev flannel.1
		neighbour add 10.244.$other.0 lladdr 2:0:0:0:0:$other dev flannel.1 nud permanent
		route add 10.244.$other.0/24 via 10.244.$other.0 dev flannel.1 onlink
		link add cni0 mtu 1450 up type bridge
		address add 10.244.$n.1/24 dev cni0
		link add veth0 mtu 1450 up master cni0 type veth peer name eth0 mtu 1450 netns pod$n
	END
	bridge -n node$n fdb add 2:0:0:0:0:$other dev flannel.1 dst 198.18.0.$other
	ip netns exec node$n sysctl -qw net.ipv4.ip_forward=1
	ip netns exec node$n nft 'table ip flannel-ipv4 { chain postrtg { type nat hook postrouting priority srcnat
		ip saddr 10.244.0.0/16 ip daddr != 10.244.0.0/16 masquerade fully-random; }; }'
	ip -n pod$n -batch - <<-END
		address add 10.244.$n.2/24 dev eth0
		link set eth0 up
		route add default via 10.244.$n.1
	END
done`

// end is one end of a stream: a pod, or what stands for one.
type end struct{ namespace, address string }

// overlay compares how much one pod sends to one on another machine: those of a lab, and those of plain.
func (b bench) overlay(n int, length time.Duration) error {
	if err := b.upAs("{servers: 1, workers: 1}"); err != nil {
		return err
	}
	ours, err := b.pair()
	if err != nil {
		return err
	}
	if _, err := b.kuorum("-c", b.name, "lab", "console", "cp1", "--", "sh", "-c", plain); err != nil { // so they go with the lab
		return err
	}
	root, err := b.machine("cp1")
	if err != nil {
		return err
	}
	theirs := [2]end{{root + "/run/netns/pod1", "10.244.1.2"}, {root + "/run/netns/pod2", "10.244.2.2"}}
	figures := map[string][]float64{}
	for range n {
		one, err := stream(ours, length)
		if err != nil {
			return err
		}
		other, err := stream(theirs, length)
		if err != nil {
			return err
		}
		figures["pods of kuorum, Gbit/s"] = append(figures["pods of kuorum, Gbit/s"], one)
		figures["plain flannel and bridge, Gbit/s"] = append(figures["plain flannel and bridge, Gbit/s"], other)
		figures["ratio"] = append(figures["ratio"], one/other)
	}
	table(fmt.Sprintf("one stream of TCP between two machines, %d runs of %v", n, length), figures)
	return nil
}

// machine is where the files of a machine are.
func (b bench) machine(name string) (root string, err error) {
	out, err := exec.Command("bin/kuorum", "list", b.name, "-o", "json").Output()
	if err != nil {
		return "", err
	}
	var list struct {
		Items []struct {
			Machines []struct {
				Name string
				PID  int
			}
		}
	}
	if err := json.Unmarshal(out, &list); err != nil {
		return "", err
	}
	for _, m := range list.Items[0].Machines {
		if m.Name == name {
			return fmt.Sprintf("/proc/%d/root", m.PID), nil
		}
	}
	return "", fmt.Errorf("the lab has no machine %s", name)
}

// pair starts a pod on cp1 and one on w1.
func (b bench) pair() (pods [2]end, err error) {
	if pods[0], err = b.pod("cp1"); err == nil {
		pods[1], err = b.pod("w1")
	}
	return pods, err
}

// pod starts one on a node.
func (b bench) pod(node string) (end, error) {
	root, err := b.machine(node)
	if err != nil {
		return end{}, err
	}
	pod := fmt.Sprintf(`{"spec":{"nodeName":%q}}`, node)
	for _, args := range [][]string{
		{"run", "on-" + node, "--image=" + component.PauseImage, "--overrides=" + pod},
		{"wait", "--for=condition=Ready", "pod/on-" + node},
	} {
		if _, err := b.kuorum(append([]string{"-c", b.name, "kubectl"}, args...)...); err != nil {
			return end{}, err
		}
	}
	out, err := exec.Command("bin/kuorum", "-c", b.name, "kubectl", "get", "pod", "on-"+node, "-o", "jsonpath={.status.podIP}").Output()
	if err != nil {
		return end{}, err
	}
	namespaces, err := filepath.Glob(filepath.Join(root, "var/run/netns/cni-*"))
	if err != nil {
		return end{}, err
	}
	for _, namespace := range namespaces {
		addresses, err := exec.Command("nsenter", "--net="+namespace, "ip", "-4", "-o", "address").Output()
		if err == nil && strings.Contains(string(addresses), " "+string(out)+"/") {
			return end{namespace, string(out)}, nil
		}
	}
	return end{}, fmt.Errorf("no network namespace on %s has the address %s", node, out)
}

// stream sends from the first end to the second, and returns what has arrived, in Gbit/s.
func stream(ends [2]end, length time.Duration) (float64, error) {
	self, err := os.Executable()
	if err != nil {
		return 0, err
	}
	in := func(e end, args ...string) *exec.Cmd {
		cmd := exec.Command("nsenter", append([]string{"--net=" + e.namespace, self}, args...)...)
		cmd.Stderr = os.Stderr
		return cmd
	}
	receiver := in(ends[1], "receive")
	words, err := receiver.StdoutPipe()
	if err != nil {
		return 0, err
	}
	if err := receiver.Start(); err != nil {
		return 0, err
	}
	var port string
	_, err = fmt.Fscan(words, &port)
	if err == nil {
		err = in(ends[0], "send", "-to", net.JoinHostPort(ends[1].address, port), "-for", length.String()).Run()
	}
	if err != nil {
		return 0, errors.Join(err, receiver.Process.Kill(), receiver.Wait())
	}
	var rate float64
	_, err = fmt.Fscan(words, &rate)
	return rate, errors.Join(err, receiver.Wait())
}

// receive prints the port at which it listens, and then how much the first client has sent.
func receive() error {
	ln, err := net.Listen("tcp4", ":0")
	if err != nil {
		return err
	}
	_, port, err := net.SplitHostPort(ln.Addr().String())
	if err != nil {
		return err
	}
	fmt.Println(port)
	conn, err := ln.Accept()
	if err != nil {
		return err
	}
	begin := time.Now()
	n, err := io.Copy(io.Discard, conn)
	fmt.Println(float64(n) * 8 / time.Since(begin).Seconds() / 1e9)
	return err
}

func send(args []string) error {
	flags := flag.NewFlagSet("send", flag.ContinueOnError)
	to := flags.String("to", "", "address and port")
	length := flags.Duration("for", time.Second, "how long")
	if err := flags.Parse(args); err != nil {
		return err
	}
	conn, err := net.Dial("tcp", *to)
	if err != nil {
		return err
	}
	block := make([]byte, 128<<10)
	for end := time.Now().Add(*length); time.Now().Before(end); {
		if _, err := conn.Write(block); err != nil {
			return err
		}
	}
	return conn.Close()
}
