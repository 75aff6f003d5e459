//go:build lab

package ejection

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"kuorum/internal/testnet"
)

// That a real API server goes to the other members is for TestEtcdNodes and TestExternalEtcd, in labs.

const (
	ill, well = "10.77.0.51:2379", "10.77.0.52:2379"
	group     = 4321
	patience  = 10 * time.Second
)

func TestMain(m *testing.M) {
	os.Exit(testnet.Main(m, map[string]testnet.Role{"members": members, "client": client, "agent": agent}))
}

func members([]string) error {
	listener, err := net.Listen("tcp4", ":2379")
	if err != nil {
		return err
	}
	return testnet.Echo(listener)
}

// client runs with a group, and connects to each address that it is told. Like a watch it sends nothing, and says when a connection ends.
func client(args []string) error {
	gid, _ := strconv.Atoi(args[0])
	if err := syscall.Setgid(gid); err != nil {
		return err
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		conn, err := (&net.Dialer{KeepAlive: -1}).Dial("tcp", lines.Text())
		if err != nil {
			fmt.Println(err)
			continue
		}
		fmt.Println("connected")
		go func() {
			_, _ = conn.Read(make([]byte, 1))
			fmt.Println("lost", conn.RemoteAddr())
		}()
	}
	return nil
}

// agent refuses a process some endpoints, and ends.
func agent(args []string) error {
	pid, _ := strconv.Atoi(args[0])
	f := Firewall{Group: group, Process: func() int { return pid }, Lookup: net.DefaultResolver.LookupNetIP}
	return f.Refuse(context.Background(), args[1:])
}

func dials(t *testing.T, who *testnet.Child, address, want string) {
	t.Helper()
	fmt.Fprintln(who.In, address)
	if got := who.Next(patience); !strings.HasSuffix(got, want) {
		t.Fatalf("of %s it says %q, want %q", address, got, want)
	}
}

func TestRealFirewall(t *testing.T) {
	sw := testnet.New(t)
	etcd, server := sw.Machine("etcd", "10.77.0.51/24", "10.77.0.52/24"), sw.Machine("server", "10.77.0.11/24")
	testnet.Talk(t, etcd.Role("members")).Next(patience)
	api, etcdctl := testnet.Talk(t, server.Role("client", strconv.Itoa(group))), testnet.Talk(t, server.Role("client", "0"))
	refuse := func(pid int, endpoints ...string) {
		t.Helper()
		if out, err := server.Role("agent", append([]string{strconv.Itoa(pid)}, endpoints...)...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	dials(t, api, ill, "connected")
	dials(t, api, well, "connected")
	dials(t, etcdctl, ill, "connected")

	refuse(api.Process.Pid, "https://"+ill)
	if got := api.Next(patience); got != "lost "+ill {
		t.Errorf("of its connections the API server says %q", got)
	}
	dials(t, api, ill, "connection refused")
	if left := etcd.Run("ss", "-Htn", "state", "established"); strings.Count(left, ill) != 1 || strings.Count(left, well) != 1 {
		t.Errorf("the members are left with\n%s", left)
	}
	dials(t, api, well, "connected")
	dials(t, etcdctl, ill, "connected")
	if rules := server.Run("nft", "list", "ruleset"); !strings.Contains(rules, "10.77.0.51 . 2379 expires") {
		t.Errorf("without an agent it would stay so:\n%s", rules)
	}

	refuse(0, "https://"+ill) // between two API servers
	refuse(api.Process.Pid)
	dials(t, api, ill, "connected")
	if rules := server.Run("nft", "list", "ruleset"); rules != "" {
		t.Errorf("left in the kernel:\n%s", rules)
	}
}
