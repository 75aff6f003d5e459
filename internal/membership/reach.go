package membership

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/pause"
)

const (
	dialPatience = 2 * time.Second
	nonceLength  = 26
	// restartPatience is for a component that is replaced at this moment: servers
	// start theirs anew one after the other, see node's takeTurns. An API server
	// needs 5 s to end and 4 to 10 s to begin.
	restartPatience = 30 * time.Second
	knockAgain      = 500 * time.Millisecond
)

// portsOf are those on which the others must reach a node of that cluster.
func portsOf(spec *cluster.Spec, node cluster.Node) []int {
	ports := []int{agent.Port}
	if node.Role == cluster.RoleEtcd {
		return append(ports, component.PortEtcdClient, component.PortEtcdPeer)
	}
	if node.Role == cluster.RoleBalancer {
		return append(ports, component.PortAPI)
	}
	ports = append(ports, component.PortKubelet)
	if spec.HasMember(node) {
		ports = append(ports, component.PortEtcdPeer)
	}
	if node.Role == cluster.RoleServer {
		ports = append(ports, component.PortAPIServer)
	}
	return ports
}

// beacon answers on the ports of a machine that is about to join, so that the
// cluster can see that it reaches them.
type beacon struct {
	nonce     string
	listeners []net.Listener
	done      sync.WaitGroup
}

// light opens every port, etcd's too on a server: whether that will have a
// member is not known yet. One that is taken is an error: what has it would keep
// a component from starting.
func light(ctx context.Context, node cluster.Node) (*beacon, error) {
	b := &beacon{nonce: rand.Text()}
	for _, port := range portsOf(&cluster.Spec{}, node) {
		address := net.JoinHostPort(node.Address, strconv.Itoa(port))
		ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp", address)
		if err != nil {
			b.quench()
			return nil, listenProblem(address, err)
		}
		b.listeners = append(b.listeners, ln)
		b.done.Go(func() { b.answer(ln) })
	}
	return b, nil
}

func listenProblem(address string, err error) error {
	p := &cluster.Problem{What: "cannot listen on " + address, Err: err, Exit: cluster.ExitRefused}
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		p.Do = "find who has it: ss -ltnp; a node needs the port for itself"
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		p.Do = "name one of this machine's own addresses: --address"
	}
	return p
}

func (b *beacon) answer(ln net.Listener) {
	for {
		conn, err := ln.Accept()
		if err != nil {
			return // it is closed
		}
		_, _ = io.WriteString(conn, b.nonce+"\n") // the caller says what it got
		_ = conn.Close()
	}
}

func (b *beacon) quench() {
	for _, ln := range b.listeners {
		_ = ln.Close()
	}
	b.done.Wait()
}

// callBack is nil when the machine of a request answers at all ports that it
// will have in the cluster.
func callBack(ctx context.Context, spec *cluster.Spec, r Request) error {
	if len(r.Nonce) != nonceLength {
		return &cluster.Problem{What: "the request is malformed", Why: "it has no nonce to call the machine back with", Exit: cluster.ExitUsage}
	}
	closed := each(portsOf(spec, r.node()), func(port int) error { return hear(ctx, net.JoinHostPort(r.Address, strconv.Itoa(port)), r.Nonce) })
	if len(closed) == 0 {
		return nil
	}
	return &cluster.Problem{
		What: fmt.Sprintf("the cluster does not reach %s at %s", r.Name, r.Address),
		Why:  strings.Join(closed, "\n"),
		Do:   "open the way between the machines (firewall, routes, --address), then join again", Exit: cluster.ExitRefused,
	}
}

// each asks about all ports at once and lists what is wrong with any.
func each(ports []int, ask func(int) error) []string {
	wrong := make([]string, len(ports))
	var all sync.WaitGroup
	for i, port := range ports {
		all.Go(func() {
			if err := ask(port); err != nil {
				wrong[i] = fmt.Sprintf("port %d: %v", port, err)
			}
		})
	}
	all.Wait()
	return slices.DeleteFunc(wrong, func(text string) bool { return text == "" })
}

func hear(ctx context.Context, address, nonce string) error {
	conn, err := dial(ctx, address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }() // nothing was written
	if err := conn.SetReadDeadline(time.Now().Add(dialPatience)); err != nil {
		return err
	}
	line, err := bufio.NewReader(io.LimitReader(conn, nonceLength+2)).ReadString('\n')
	if err != nil || strings.TrimSpace(line) != nonce {
		return errors.New("another machine answers there, or another program")
	}
	return nil
}

func dial(ctx context.Context, address string) (net.Conn, error) {
	limited, cancel := context.WithTimeout(ctx, dialPatience)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(limited, "tcp", address)
	if err != nil {
		return nil, undialed{err}
	}
	return conn, nil
}

// undialed is why nobody answers at a port, in words.
type undialed struct{ cause error }

func (e undialed) Error() string { return explainDial(e.cause) }
func (e undialed) Unwrap() error { return e.cause }

// explainDial says in words why nobody answers at a port, whatever is behind it.
func explainDial(err error) string {
	var network net.Error
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return "the machine answers, but refuses: nothing listens there, or a firewall says so"
	case errors.Is(err, context.DeadlineExceeded), errors.As(err, &network) && network.Timeout():
		return fmt.Sprintf("no answer within %v: the machine is off or cut off, or a firewall says nothing", dialPatience)
	}
	return agent.Explain(err)
}

// reachAll is nil when a joining machine of that role reaches enough of the
// servers, and of the etcd nodes that it has to do with. A port of one that is on and
// refuses gets that patience.
func reachAll(ctx context.Context, role cluster.Role, plan Plan, patience time.Duration) error {
	if err := reachServers(ctx, role, plan, patience); err != nil {
		return err
	}
	if role == cluster.RoleServer && len(plan.Endpoints) > 0 {
		return reachEndpoints(ctx, plan.Endpoints)
	}
	if len(plan.Etcd) == 0 || !role.MayVote() {
		return nil
	}
	port := component.PortEtcdClient
	if role == cluster.RoleEtcd {
		port = component.PortEtcdPeer
	}
	silent, err := reach(ctx, "etcd nodes", plan.Etcd, []int{port}, patience)
	if err == nil && len(plan.Etcd)-len(silent) < cluster.Quorum(len(plan.Etcd)) {
		return unreached("etcd nodes", silent)
	}
	return err
}

// reachServers is nil when this machine reaches a server, or a quorum of them where they are etcd's voters.
// Unless it is an etcd node, one of those must serve the API, if any does.
func reachServers(ctx context.Context, role cluster.Role, plan Plan, patience time.Duration) error {
	ports, enough := []int{agent.Port}, 1
	if len(plan.Etcd)+len(plan.Endpoints) == 0 {
		enough = cluster.Quorum(len(plan.Servers))
		if role == cluster.RoleServer {
			ports = append(ports, component.PortEtcdPeer)
		}
	}
	var serving, others []cluster.Node
	for _, n := range plan.Servers {
		if role == cluster.RoleEtcd || slices.Contains(plan.NoAPI, n.Name) {
			others = append(others, n)
		} else {
			serving = append(serving, n)
		}
	}
	silent, err := reach(ctx, "servers", serving, append(ports, component.PortAPIServer), patience)
	if err != nil {
		return err
	}
	noAPI := len(serving) > 0 && len(silent) == len(serving)
	more, err := reach(ctx, "servers", others, ports, patience)
	if silent = append(silent, more...); err == nil && (noAPI || len(plan.Servers)-len(silent) < enough) {
		return unreached("servers", silent)
	}
	return err
}

// reach says of each node that this machine does not reach at all why: one that is off
// as a whole is the cluster's to judge. One that answers at some ports only is
// a firewall, and an error, unless it does after a while.
func reach(ctx context.Context, what string, nodes []cluster.Node, ports []int, patience time.Duration) (silent []string, err error) {
	deadline := time.Now().Add(patience)
	for _, n := range nodes {
		closed, refuses := knock(ctx, n, ports)
		for (len(closed) < len(ports) || len(ports) == 1) && refuses && time.Now().Before(deadline) {
			pause.For(ctx, knockAgain)
			closed, refuses = knock(ctx, n, ports)
		}
		switch len(closed) {
		case 0:
		case len(ports):
			silent = append(silent, n.Name+" at "+n.Address+": "+closed[0])
		default:
			return nil, unreached(what, []string{n.Name + " at " + n.Address + ": " + strings.Join(closed, ", ")})
		}
	}
	return silent, nil
}

// knock lists which ports of a node are closed; refuses tells that it says so itself
// at one of them.
func knock(ctx context.Context, n cluster.Node, ports []int) (closed []string, refuses bool) {
	var refused atomic.Bool
	closed = each(ports, func(port int) error {
		conn, err := dial(ctx, net.JoinHostPort(n.Address, strconv.Itoa(port)))
		if err == nil {
			return conn.Close()
		}
		if errors.Is(err, syscall.ECONNREFUSED) {
			refused.Store(true)
		}
		return err
	})
	return closed, refused.Load()
}

// reachEndpoints is nil when this machine reaches an endpoint of an etcd that
// somebody else runs. That others of it are off is not for a join to judge.
func reachEndpoints(ctx context.Context, endpoints []string) error {
	wrong := make([]string, len(endpoints))
	var all sync.WaitGroup
	for i, endpoint := range endpoints {
		all.Go(func() {
			conn, err := dial(ctx, strings.TrimPrefix(endpoint, "https://"))
			if err == nil {
				err = conn.Close()
			}
			if err != nil {
				wrong[i] = fmt.Sprintf("%s: %v", endpoint, err)
			}
		})
	}
	all.Wait()
	if slices.Contains(wrong, "") {
		return nil
	}
	return unreached("endpoints of etcd", wrong)
}

func unreached(what string, wrong []string) error {
	return &cluster.Problem{
		What: "this machine does not reach the " + what + " of the cluster", Why: strings.Join(wrong, "\n"),
		Do: "open the way between the machines (firewall, routes), then join again", Exit: cluster.ExitRefused,
	}
}

// missingBeside names the voters that take no part, but for the node's own.
func missingBeside(voters []cluster.Voter, node cluster.Node) []string {
	var missing []string
	for _, v := range voters {
		if !v.Healthy && v.Name != node.Name {
			missing = append(missing, v.Name)
		}
	}
	return missing
}

// allTakePart refuses a new voter while another is missing: etcd would not add
// it (server/etcdserver, ErrUnhealthy), and the quorum would be nearer its end.
func allTakePart(voters []cluster.Voter, joining cluster.Node) error {
	missing := missingBeside(voters, joining)
	if len(missing) == 0 {
		return nil
	}
	what := "server"
	if joining.Role == cluster.RoleEtcd {
		what = "etcd node"
	}
	return &cluster.Problem{
		What: "no " + what + " can join while a voter is missing: " + strings.Join(missing, ", "),
		Why:  "members are added only while all take part: " + cluster.SumOf(voters).String(),
		Do:   "bring it back (kuorum status), or remove it: kuorum node remove " + missing[0], Exit: cluster.ExitRefused,
	}
}

// othersTakePart is allTakePart for a member that is replaced. It does not advise to remove the missing one's
// node: that takes a write, which an alarm forbids, and the node may need no more than a new member itself.
func othersTakePart(voters []cluster.Voter, node cluster.Node) error {
	missing := missingBeside(voters, node)
	if len(missing) == 0 {
		return nil
	}
	return notReplaced(node, "no member is added while a voter is missing: "+strings.Join(missing, ", "),
		"bring it back (kuorum status). If its machine is lost for good: kuorum node remove "+missing[0]+
			". If it needs a rebuild too, or an alarm stops all writes: kuorum etcd remove "+missing[0]+". Then again")
}

// checkVoters asks for some seconds while judge refuses them.
func (s *Service) checkVoters(ctx context.Context, spec *cluster.Spec, node cluster.Node, judge func([]cluster.Voter, cluster.Node) error) error {
	voters, err := agent.Settled(ctx, s.voters(spec), func(v []cluster.Voter) bool { return judge(v, node) == nil })
	if err != nil {
		return err
	}
	return judge(voters, node)
}

// noStrayVoter refuses a node that is new to spec while etcd has a voter of its name or address, as after a restore from before its
// join. Whether that one lives no agent tells, so a token is not enough to remove it. One whose removal has begun goes with the join.
func (s *Service) noStrayVoter(ctx context.Context, spec *cluster.Spec, node cluster.Node) error {
	if _, listed := spec.Node(node.Name); listed {
		return nil
	}
	l, err := s.leave(ctx, node.Name)
	if err != nil {
		return err
	}
	members, err := s.Etcd.Members(ctx)
	for _, m := range members {
		if belongs(m, node) && !m.Learner && !slices.Contains(l.Members, m.ID) {
			return &cluster.Problem{
				What: node.Name + " cannot join yet", Why: "etcd's voter " + m.ID + " has its name or address, and is of no node of cluster.yaml",
				Do: "make sure that it runs nowhere, then: kuorum etcd remove " + m.ID + ", and join again", Exit: cluster.ExitRefused,
			}
		}
	}
	return err
}
