package node

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/apiservice"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/cri"
	"kuorum/internal/datadir"
	"kuorum/internal/history"
	"kuorum/internal/kubeapi"
	"kuorum/internal/membership"
	"kuorum/internal/pki"
	"kuorum/internal/relocation"
	"kuorum/internal/shutdown"
)

// serveAPI answers other agents and the CLI on the node's address, or where it
// is astray, and on loopback. Callers without a certificate get as far as the routes here.
func (a *Agent) serveAPI(ctx context.Context) error {
	mux := http.NewServeMux()
	mux.Handle("/", membersOnly(a.counted(a.membersAPI())))
	if a.server != nil {
		a.server.joinAPI(mux)
		balancer := balancerControl.Session()
		defer balancer.Close()
		mux.Handle("GET "+clientsPath, membersOnly(a.tellClients(ctx, balancer)))
	}
	if a.machine.Node.Role.RunsPods() {
		mux.Handle("POST "+membership.WithdrawPath, membersOnly(a.withdraw(ctx, awayFor, a.stays)))
		mux.Handle("POST "+shutdown.Path, membersOnly(a.prepareStop(ctx, shutdown.PathPatience)))
	}
	var addresses []string
	for _, address := range append([]string{"127.0.0.1"}, a.place.addresses...) {
		addresses = append(addresses, net.JoinHostPort(address, strconv.Itoa(agent.Port)))
	}
	return a.api.Serve(ctx, addresses, mux)
}

// newAPI has the certificates of the node whose files are in etc, whichever that is at the time.
func newAPI(etc string, log *slog.Logger) *agent.Server {
	suspect := func(caller *tls.ConnectionState) bool { return !pki.PeerIsTrusted(caller) }
	return &agent.Server{Log: log, Suspects: suspect, Listen: func(ctx context.Context, address string) (net.Listener, error) {
		config, err := agentTLS(etc)
		if err != nil {
			return nil, err
		}
		ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp", address)
		if err != nil {
			return nil, err
		}
		return tls.NewListener(ln, config), nil
	}}
}

// counted keeps count of the requests that change something: an agent does not end of its own accord before they have. A worker's
// do not count, or who has broken into one could keep new authorities away for ever; they are of that worker alone, and are
// asked again. Those of strangers count once their token was accepted, see joinAPI.
func (a *Agent) counted(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && pki.PeerIsTrusted(r.TLS) {
			a.changes.Add(1)
			defer a.changes.Add(-1)
		}
		next.ServeHTTP(w, r)
	})
}

// countUntil is counted for a change that lasts until ctx ends: the next agent would bring back what this one keeps away.
func (a *Agent) countUntil(ctx context.Context) {
	a.changes.Add(1)
	context.AfterFunc(ctx, func() { a.changes.Add(-1) })
}

// serves is how many changes of the cluster are under way here.
func (a *Agent) serves() int32 {
	n := a.changes.Load()
	if a.server != nil {
		n += a.server.joins.Load()
	}
	return n
}

// changePatience is how long a node keeps its turn for a change that it serves. Balancers spare its API server for longer.
const changePatience = 20 * time.Second

// makeWay ends the agent in its turn. Its API server takes seconds to lose its clients: a join or a removal
// that has begun meanwhile gets changePatience to end first. own is how many of the changes are the caller's.
func (a *Agent) makeWay(ctx context.Context, own int32) {
	a.freeAPI(ctx)
	await(ctx, changePatience, func() bool { return a.serves() <= own })
	a.readAgain()
}

// freeAPI has this server's API server lose its clients to others before it is replaced. One that
// connects as it stops is told to try again until it has ended.
func (a *Agent) freeAPI(ctx context.Context) {
	if a.hasHeirs() {
		a.yieldAPI(context.WithoutCancel(ctx))
	}
}

// membersAPI is what agents and administrators may ask.
func (a *Agent) membersAPI() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/health", func(w http.ResponseWriter, _ *http.Request) {
		agent.WriteJSON(w, map[string]bool{"ok": true})
	})
	mux.HandleFunc("GET "+agent.StatusPath, func(w http.ResponseWriter, r *http.Request) {
		agent.WriteJSON(w, a.Status(r.Context()))
	})
	mux.HandleFunc("POST "+membership.LeavePath, func(w http.ResponseWriter, r *http.Request) {
		if err := a.commands(r); err != nil {
			agent.WriteRefusal(w, err)
			return
		}
		answer(w, nothing{})
		a.ordered.Store(true)
		a.leave()
	})
	mux.HandleFunc("POST "+relocation.MovePath, a.move)
	if a.vip != nil {
		mux.HandleFunc("POST "+membership.LookPath, agent.Handle(a.lookNow))
		mux.HandleFunc("POST "+agent.LeadPath, agent.Handle(a.moveAddress))
		mux.HandleFunc("POST "+agent.StandbyPath, agent.Handle(a.moveAddress))
	}
	if a.server != nil || a.member != nil || a.vip != nil {
		mux.HandleFunc("GET "+history.Path, agent.Handle(a.tellHistory))
	}
	a.keysAPI(mux)
	if a.machine.Node.Role.RunsPods() {
		mux.HandleFunc("POST "+apiservice.PartPath, a.partFrom(balancerControl))
		a.lullAPI(mux, balancerControl)
	}
	if a.server != nil {
		mux.HandleFunc("GET "+apiservice.Path, agent.Handle(func(r *http.Request, _ nothing) (apiservice.View, error) {
			return a.server.service.View(r.Context())
		}))
		more := http.NewServeMux()
		a.server.memberAPI(more)
		more.HandleFunc("POST "+membership.RenewPath, agent.Handle(a.renewOther))
		more.HandleFunc("POST "+agent.LeadPath, agent.Handle(a.moveLeader))
		more.HandleFunc("POST "+agent.StandbyPath, agent.Handle(a.restartStandby))
		mux.Handle("/", a.server.owned(more))
	}
	if a.member != nil {
		mux.HandleFunc("GET "+membership.MarksPath, agent.Handle(func(r *http.Request, _ nothing) ([]datadir.Mark, error) {
			return membership.NewRegister(a.member.etcd).Marks(r.Context())
		}))
		mux.HandleFunc("POST "+membership.RebuildPath, agent.Handle(func(r *http.Request, _ nothing) (nothing, error) {
			if err := a.mayRebuild(r); err != nil {
				return nothing{}, err
			}
			return a.rebuild(r.Context())
		}))
	}
	return mux
}

// commands is nil when the caller may command this very node: an administrator,
// or the node itself.
func (a *Agent) commands(r *http.Request) error {
	if _, group, _ := pki.Peer(r.TLS); group == pki.GroupAdmins || pki.PeerIs(r.TLS, a.machine.Node) {
		return nil
	}
	return &cluster.Problem{What: "only the node itself, or an administrator, may say so", Exit: cluster.ExitRefused}
}

// mayRotate is nil when the caller may command any node: an administrator, or a
// server of the cluster.
func (a *Agent) mayRotate(r *http.Request) error {
	caller, group, _ := pki.Peer(r.TLS)
	if group == pki.GroupAdmins || a.fromServer(r) {
		return nil
	}
	return &cluster.Problem{
		What: fmt.Sprintf("%s may not do that", caller), Why: "it takes an administrator, or a server of the cluster",
		Do: "run the command on a server", Exit: cluster.ExitRefused,
	}
}

// fromServer tells whether the caller is a server, by its certificate and by
// the node's own cluster.yaml.
func (a *Agent) fromServer(r *http.Request) bool {
	caller, _, _ := pki.Peer(r.TLS)
	n, ok := a.spec.Load().Node(pki.AgentNode(caller))
	return ok && n.Role == cluster.RoleServer && pki.PeerIsServer(r.TLS)
}

// answer answers a command that ends this agent, before the connection is
// closed, or the caller would take it for a failure.
func answer(w http.ResponseWriter, value any) {
	agent.WriteJSON(w, value)
	_ = http.NewResponseController(w).Flush()
}

// membersOnly refuses callers without a certificate; those with a wrong one
// have not come through TLS. Their connection is closed.
func membersOnly(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, _, ok := pki.Peer(r.TLS); !ok {
			w.Header().Set("Connection", "close")
			http.Error(w, "only for agents and administrators with a certificate of this cluster", http.StatusUnauthorized)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// agentTLS reads the agent's certificate, and the authorities that it trusts,
// again for each connection: the node replaces them.
func agentTLS(etc string) (*tls.Config, error) {
	config, err := readAgentTLS(etc)
	if err != nil {
		return nil, err
	}
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return readAgentTLS(etc) }
	return config, nil
}

func readAgentTLS(etc string) (*tls.Config, error) {
	files := map[string][]byte{}
	for _, name := range []string{"agent-ca.crt", "agent.crt", "agent.key"} {
		data, err := os.ReadFile(filepath.Join(etc, "pki", name))
		if err != nil {
			return nil, err
		}
		files[name] = data
	}
	return pki.ServerTLS(files["agent-ca.crt"], pki.Pair{Cert: files["agent.crt"], Key: files["agent.key"]})
}

// wasRemoved tells whether somebody has removed this node, which cluster.yaml does not have as it is. Etcd may also have been
// restored from a snapshot that is older: then the node goes on, since it may be one of those that are left.
func (a *Agent) wasRemoved(ctx context.Context, own cluster.Node) (bool, error) {
	gone, err := a.gone(ctx, own.Name)
	if err != nil || gone >= relocation.Recorded(own) {
		return err == nil, err
	}
	a.unlisted.Do(func() {
		a.options.Log.Error("cluster.yaml does not have this node, and nobody has removed it: was etcd restored from an older snapshot? The node goes on as it is",
			"to_join_again", "kuorum leave --force, then kuorum join")
	})
	return false, nil
}

// gone is Register.Gone, by the same ways as quorumSpec.
func (a *Agent) gone(ctx context.Context, name string) (times int, err error) {
	if a.server != nil && a.server.apart {
		limited, cancel := context.WithTimeout(ctx, askPatience)
		defer cancel()
		if times, err = a.server.members.Register.Gone(limited, name); err == nil {
			return times, nil
		}
	}
	others := agent.Servers{Client: a.agents, Nodes: a.spec.Load().Servers(), But: name, Patience: askPatience}
	err = others.Call(ctx, membership.GonePath+membership.Removal{Name: name}.Query(), nil, &times)
	return times, err
}

// awayFor is how long the balancer of a node that withdraws stays away. By then the node
// has been removed and has noticed that (askEvery, askPatience), or it was not removed after all.
const awayFor = 15 * time.Second

// withdraw answers membership.WithdrawPath until ctx ends, which is when the agent does. The other
// servers do not listen to one that was removed, and it hears nobody: it would take the virtual
// IP beside them. So its balancer, which keeps that, has ended before: the answer is given then. A worker's may have the addresses
// of Services. What needs the balancer comes first: the pods leave their Services and end, and what leads here is handed over.
// kubelet comes back later than the balancer, once stays is nil: that of a removed node would register it anew.
func (a *Agent) withdraw(ctx context.Context, away time.Duration, stays func(context.Context) error) http.HandlerFunc {
	return agent.Handle(func(r *http.Request, _ nothing) (nothing, error) {
		if err := a.mayMoveLeads(r); err != nil {
			return nothing{}, err
		}
		a.withdrawing.Lock()
		defer a.withdrawing.Unlock()
		withdrawn, balancerBack := context.WithCancel(ctx)
		inDoubt, kubeletBack := context.WithCancel(ctx)
		defer time.AfterFunc(away, func() { // from the answer on
			balancerBack()
			a.retry(ctx, "make sure that this node stays", stays)
			kubeletBack()
		})
		a.countUntil(withdrawn)
		a.shutDownPods(inDoubt)
		if a.server != nil {
			atOnce(r.Context(), a.yieldVIP, a.yieldLeases(withdrawn))
		}
		context.AfterFunc(withdrawn, a.tables.Load().Bypass(ctx)) // for pods that containerd has not ended
		if err := a.supervisor.Hold(withdrawn, "endpoint"); err != nil {
			return nothing{}, err
		}
		a.dropAddresses()
		return nothing{}, nil
	})
}

// stays is nil when a quorum has this node in cluster.yaml.
func (a *Agent) stays(ctx context.Context) error {
	ask := a.quorumSpec
	if a.server != nil && len(a.otherServers()) == 0 { // the other one was removed in its place
		limited, cancel := context.WithTimeout(ctx, askPatience)
		defer cancel()
		ctx, ask = limited, a.server.members.Register.Spec
	}
	spec, err := ask(ctx)
	if err == nil && !a.isIn(spec) {
		return errRemoved
	}
	return err
}

// prepareStop answers shutdown.Path until ctx ends, which is when the agent does. If no stop has followed within that time the pods come back.
func (a *Agent) prepareStop(ctx context.Context, within time.Duration) http.HandlerFunc {
	return agent.Handle(func(r *http.Request, _ nothing) (nothing, error) {
		if err := a.mayMoveLeads(r); err != nil {
			return nothing{}, err
		}
		a.withdrawing.Lock()
		defer a.withdrawing.Unlock()
		away, back := context.WithCancel(ctx)
		a.countUntil(away)
		a.shutDownPods(away)
		time.AfterFunc(within, back)
		return nothing{}, nil
	})
}

// shutDown is what comes before the components of a node stop in order.
func (a *Agent) shutDown(ctx context.Context) {
	a.countUntil(ctx)
	a.withdrawing.Lock()
	a.shutDownPods(ctx)
	a.withdrawing.Unlock() // a withdrawal that waits has the balancer to end before this agent does
	a.yieldLeads(ctx)
}

// shutDownPods has Services lead past this node's pods, and ends them while they have DNS and the API. Its kubelet stays away until ctx ends. It comes
// before leads are handed over: a new controller-manager takes seconds to begin. The caller holds withdrawing.
func (a *Agent) shutDownPods(ctx context.Context) {
	if !a.machine.Node.Role.RunsPods() || !a.joined() { // else the machine whose name this one takes may live still
		return
	}
	if a.podsAway.Add(1) == 1 { // a new agent has not adopted it yet
		await(ctx, time.Second, func() bool { pid, _ := a.supervisor.Runs("kubelet"); return pid != 0 })
	}
	context.AfterFunc(ctx, func() { a.podsAway.Add(-1) })
	end := a.supervisor.Hold
	if a.place.astray { // nobody supervises it, nor starts it again
		end = a.stopOnly
	}
	if err := end(ctx, "kubelet"); err != nil {
		a.options.Log.Info("kubelet may come back, and start its pods again", "reason", err)
	}
	if err := a.announceAndTerminate(ctx); err != nil {
		a.options.Log.Warn("the pods of this node have not ended in order", "reason", err)
		return
	}
	a.options.Log.Info("the pods of this node have left their Services, and ended")
}

func (a *Agent) announceAndTerminate(ctx context.Context) error {
	kubelet, err := kubeapi.New(filepath.Join(a.etc, "kubelet.conf"), shutdown.RequestPatience)
	if err != nil {
		return err
	}
	containerd, err := cri.New(a.containerd)
	if err != nil {
		return err
	}
	defer containerd.Close()
	n := shutdown.Node{
		Name: a.machine.Node.Name, Address: a.machine.Node.Address, Kubelet: kubelet, Runtime: containerd, Reached: component.APIReached(),
		Proxy: kubeapi.Lazy{Kubeconfig: filepath.Join(a.etc, "kube-proxy.conf"), Patience: shutdown.RequestPatience},
	}
	return n.ShutDown(ctx)
}
