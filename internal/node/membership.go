package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/membership"
	"kuorum/internal/pki"
	"kuorum/internal/relocation"
	"kuorum/internal/shutdown"
)

// What a caller may send, in bytes. A machine that joins is a stranger, and needs about a kilobyte for each of its few certificates.
const (
	maxStranger = 32 << 10
)

// joinAPI is for machines that have a token and no certificate yet.
func (s *server) joinAPI(mux *http.ServeMux) {
	handle := func(path string, h http.Handler) {
		mux.Handle("POST "+path, http.MaxBytesHandler(s.owned(h), maxStranger))
	}
	handle(membership.CheckPath, agent.Handle(func(r *http.Request, in membership.Request) (membership.Plan, error) {
		return s.members.Check(r.Context(), in)
	}))
	handle(membership.JoinPath, agent.Handle(func(r *http.Request, in membership.Request) (membership.Admission, error) {
		if err := s.members.Register.Invited(r.Context(), in); err != nil {
			return membership.Admission{}, err
		}
		s.joins.Add(1)
		defer s.joins.Add(-1)
		return s.members.Join(r.Context(), in)
	}))
	handle(membership.CancelPath, agent.Handle(func(r *http.Request, in membership.Request) (nothing, error) {
		return nothing{}, s.members.Cancel(r.Context(), in)
	}))
}

// nothing is an answer without content.
type nothing struct{}

// memberAPI is for nodes and administrators. A node that is no server may only
// speak for itself.
func (s *server) memberAPI(mux *http.ServeMux) {
	mux.HandleFunc("GET "+membership.SpecPath, agent.Handle(func(r *http.Request, _ nothing) (*cluster.Spec, error) {
		return s.members.Register.Spec(r.Context())
	}))
	mux.HandleFunc("GET "+membership.GonePath, agent.Handle(func(r *http.Request, _ nothing) (int, error) {
		return s.members.Register.Gone(r.Context(), membership.RemovalOf(r.URL.Query()).Name)
	}))
	mux.HandleFunc("POST "+membership.ProgressPath, agent.Handle(func(r *http.Request, in membership.Report) (membership.Progress, error) {
		if err := s.speaksFor(r, in.Name); err != nil {
			return membership.Progress{}, err
		}
		return s.members.Progress(r.Context(), in)
	}))
	remove := func(r *http.Request, in membership.Removal) (membership.Removed, error) {
		spec, err := s.members.Register.Spec(r.Context()) // once: by the next look another machine may have the caller's name
		if err == nil {
			err = speaksIn(r, spec, in.Name)
		}
		if err != nil {
			return membership.Removed{}, err
		}
		return s.members.Remove(r.Context(), spec, in)
	}
	mux.HandleFunc("POST "+membership.RemovePath, agent.Handle(remove))
	mux.HandleFunc("GET "+membership.RemovePath, agent.Handle(func(r *http.Request, _ nothing) (membership.Removed, error) {
		return remove(r, membership.RemovalOf(r.URL.Query()))
	}))
	mux.HandleFunc("POST "+membership.LeftPath, agent.Handle(func(r *http.Request, in membership.LeftReport) (nothing, error) {
		// Its name may have another role by now. Only the members that it had are removed.
		if caller, _, _ := pki.Peer(r.TLS); in.Name == "" || pki.AgentNode(caller) != in.Name {
			return nothing{}, &cluster.Problem{What: "a node speaks of its own removal only", Exit: cluster.ExitRefused}
		}
		return nothing{}, s.members.Left(r.Context(), in)
	}))
	notItsMember := &cluster.Problem{What: "a node asks for its own member only", Exit: cluster.ExitRefused}
	mux.HandleFunc("POST "+membership.RejoinPath, agent.Handle(func(r *http.Request, in membership.RejoinRequest) (component.InitialCluster, error) {
		if !isNode(r, s.spec.Load(), in.Name) {
			return component.InitialCluster{}, notItsMember
		}
		return s.members.Rejoin(r.Context(), in)
	}))
	mux.HandleFunc("POST "+membership.MayRejoinPath, agent.Handle(func(r *http.Request, in membership.RejoinRequest) (cluster.Node, error) {
		if !isNode(r, s.spec.Load(), in.Name) {
			return cluster.Node{}, notItsMember
		}
		return s.members.MayRejoin(r.Context(), in)
	}))
	mux.HandleFunc("POST "+relocation.ArrivedPath, agent.Handle(s.arrive))
	mux.HandleFunc("GET "+membership.TokensPath, agent.Handle(func(r *http.Request, _ nothing) ([]membership.Token, error) {
		if err := s.speaksFor(r, ""); err != nil {
			return nil, err
		}
		return s.members.Register.Tokens(r.Context())
	}))
	mux.HandleFunc("POST "+membership.TokensPath, agent.Handle(func(r *http.Request, in membership.TokenOrder) (membership.NewToken, error) {
		if err := s.speaksFor(r, ""); err != nil {
			return membership.NewToken{}, err
		}
		return s.newToken(r.Context(), in)
	}))
	mux.HandleFunc("POST "+membership.RevokePath, agent.Handle(func(r *http.Request, in membership.TokenID) (nothing, error) {
		if err := s.speaksFor(r, ""); err != nil {
			return nothing{}, err
		}
		return nothing{}, s.members.Register.DeleteToken(r.Context(), in.ID)
	}))
}

// isNode tells whether the caller is the node that spec has by that name.
func isNode(r *http.Request, spec *cluster.Spec, name string) bool {
	n, listed := spec.Node(name)
	return listed && pki.PeerIs(r.TLS, n)
}

// speaksFor is nil when the caller may ask for something about that node: an
// administrator, a server, or the node itself, also one that was removed. Only the register
// can say that: the server's own cluster.yaml may not know yet who has the name now.
func (s *server) speaksFor(r *http.Request, name string) error {
	if _, group, _ := pki.Peer(r.TLS); group == pki.GroupAdmins {
		return nil // also while etcd does not answer
	}
	spec, err := s.members.Register.Spec(r.Context())
	if err != nil {
		return err
	}
	return speaksIn(r, spec, name)
}

// speaksIn is speaksFor by a cluster.yaml that was read from the register.
func speaksIn(r *http.Request, spec *cluster.Spec, name string) error {
	caller, group, _ := pki.Peer(r.TLS)
	n, ok := spec.Node(pki.AgentNode(caller))
	removed := !ok && name != "" && pki.AgentNode(caller) == name
	if group == pki.GroupAdmins || removed || isNode(r, spec, name) || ok && n.Role == cluster.RoleServer && pki.PeerIsServer(r.TLS) {
		return nil
	}
	return &cluster.Problem{
		What: fmt.Sprintf("%s may not do that", caller),
		Why:  "it takes an administrator, or a server of the cluster",
		Do:   "run the command on a server", Exit: cluster.ExitRefused,
	}
}

func (s *server) newToken(ctx context.Context, order membership.TokenOrder) (membership.NewToken, error) {
	authority, err := os.ReadFile(filepath.Join(s.members.Dir, "pki", "agent-ca.crt"))
	if err != nil {
		return membership.NewToken{}, fmt.Errorf("cannot pin the authority: %w", err)
	}
	pin, err := pki.Pin(authority)
	if err != nil {
		return membership.NewToken{}, err
	}
	secret, token, err := s.members.Register.CreateToken(ctx, order.Role, time.Duration(order.Life), time.Now())
	if err != nil {
		return membership.NewToken{}, err
	}
	token.Hash = ""
	return membership.NewToken{Token: token, Secret: secret.String(), Pin: pin, Server: s.address}, nil
}

// mayRebuild is nil when the caller may have this node's member replaced. A
// server asks etcd who is one; an etcd node goes by its own cluster.yaml, and so does
// a server whose member does not answer, as one that is to be replaced may not.
func (a *Agent) mayRebuild(r *http.Request) error {
	refusal := a.commands(r)
	if refusal == nil {
		return nil
	}
	if a.server != nil {
		err := a.server.speaksFor(r, a.machine.Node.Name)
		problem, ok := errors.AsType[*cluster.Problem](err)
		if err == nil || !ok || problem.ExitCode() != cluster.ExitNoQuorum {
			return err
		}
	}
	if a.fromServer(r) {
		return nil
	}
	return refusal
}

// rebuild has another server replace this node's member, then starts the
// node over with it. It returns when the others have done their part; the rest
// follows, whoever waits for it.
func (a *Agent) rebuild(ctx context.Context) (nothing, error) {
	if !a.joined() {
		return nothing{}, &cluster.Problem{What: a.machine.Node.Name + " is joining already", Do: "kuorum status", Exit: cluster.ExitRefused}
	}
	if !a.rebuilding.TryLock() {
		return nothing{}, &cluster.Problem{What: a.machine.Node.Name + " gets a new member already", Do: "kuorum etcd members", Exit: cluster.ExitRefused}
	}
	defer a.rebuilding.Unlock()
	// An order that is noted is repeated until it succeeds, perhaps when the member is well again.
	if err := membership.AskMayRejoin(ctx, a.agents, a.spec.Load().Servers(), a.machine.Node.Name); err != nil {
		return nothing{}, err
	}
	if err := membership.NoteRejoin(a.etc); err != nil {
		return nothing{}, err
	}
	// Who has asked may go: once its member is removed the node needs the new one.
	whole, err := a.replaceMember(context.WithoutCancel(ctx))
	if whole {
		return nothing{}, errors.Join(err, membership.ForgetRejoin(a.etc))
	}
	if err != nil {
		return nothing{}, &cluster.Problem{What: a.machine.Node.Name + " has no new member yet, and goes on asking for one", Err: err, Do: "kuorum etcd status", Exit: cluster.ExitNoQuorum}
	}
	return nothing{}, nil
}

// replaceMember tells whether the old member is whole where a server refuses: it may have been removed before that, and
// so it may if nobody answers.
func (a *Agent) replaceMember(ctx context.Context) (whole bool, err error) {
	initial, err := membership.AskRejoin(ctx, a.agents, a.spec.Load().Servers(), a.machine.Node.Name)
	if err == nil {
		a.startOver <- initial
		return false, nil
	}
	if p, ok := errors.AsType[*cluster.Problem](err); !ok || p.ExitCode() != cluster.ExitRefused {
		return false, err
	}
	s := a.member.etcd.Status(ctx)
	return s.Error == "" && s.Leader != "" && !s.Learner, err
}

// finishRebuild repeats an order that has not come to its end, also if it was given to the agent before.
func (a *Agent) finishRebuild(ctx context.Context) {
	if a.member == nil {
		return
	}
	tick := time.NewTicker(askEvery)
	defer tick.Stop()
	for ctx.Err() == nil {
		if membership.Rejoins(a.etc) && len(a.startOver) == 0 && a.rebuilding.TryLock() {
			a.retry(ctx, "replace the etcd member of this node", func(ctx context.Context) error {
				whole, err := a.replaceMember(ctx)
				if whole { // and nobody waits for another one
					a.options.Log.Warn("the etcd member of this node is not replaced", "reason", err)
					return membership.ForgetRejoin(a.etc)
				}
				return err
			})
			a.rebuilding.Unlock()
		}
		select {
		case <-ctx.Done():
		case <-tick.C:
		}
	}
}

// finishJoin brings the node's join to its end, also when the command that
// began it was interrupted.
func (a *Agent) finishJoin(ctx context.Context) {
	if a.joined() {
		a.finishRebuild(ctx)
		return
	}
	status := func(ctx context.Context) (cluster.NodeStatus, error) { return a.Status(ctx), nil }
	err := membership.Finish{
		Agents: a.agents, Servers: a.spec.Load().Servers(), Self: a.machine.Node, Status: status, Tell: a.followInitial,
	}.Run(ctx)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		a.options.Log.Warn("the join of this node did not succeed", "error", err)
		var spec *cluster.Spec
		a.retry(ctx, "ask whether this node is in the cluster", func(ctx context.Context) (err error) {
			spec, err = a.quorumSpec(ctx)
			return err
		})
		if ctx.Err() != nil {
			return
		}
		if !a.isOurs(spec) || !a.isIn(spec) {
			a.askSpec(ctx)
			return
		}
		// Only its new member was taken back: the node is in the cluster, and asks for another.
		if a.member != nil {
			a.retry(ctx, "note that this node needs a new etcd member", func(context.Context) error { return membership.NoteTakenBack(a.etc) })
		}
		if ctx.Err() != nil {
			return
		}
	}
	if err := membership.Joined(a.etc); err != nil {
		a.options.Log.Error("cannot note that this node has joined", "error", err)
	}
	close(a.complete)
	a.options.Log.Info("done", "step", "join the cluster")
	a.finishRebuild(ctx)
}

// seed writes the cluster.yaml of a new cluster to etcd.
func (a *Agent) seed(ctx context.Context) {
	if a.server.external != nil {
		a.claim(ctx)
		return
	}
	if !a.joined() {
		return // it came from there
	}
	a.retry(ctx, "write cluster.yaml to etcd", func(ctx context.Context) error {
		limited, cancel := context.WithTimeout(ctx, askPatience)
		defer cancel()
		return a.server.members.Register.Seed(limited, a.spec.Load())
	})
}

// newMembership is the part of a server's agent that lets others join.
func newMembership(m component.Machine, options Options, s *server, agents *agent.Client) *membership.Service {
	register := membership.NewRegister(s.etcd)
	if s.external != nil {
		register = membership.NewSharedRegister(s.etcd, s.external.id)
	}
	return &membership.Service{
		Self: m.Node.Name, Register: register, Etcd: s.etcd, Apart: s.apart, External: s.external != nil, Agents: agents,
		Dir: component.EtcDir, Log: options.Log,
		DeleteNode: shutdown.Removal{API: s.api.Client, Log: options.Log}.DeleteNode,
	}
}

// partInPeace stops what needs the node's etcd while that is still a member,
// so that clients are told to go elsewhere, and then lets the others remove the
// member. It tells whether they have: were etcd to stop before, the other one of two
// would have no quorum, and could never remove it.
func (a *Agent) partInPeace(ctx context.Context) (parted bool) {
	if err := a.supervisor.Stop(ctx, append(servesPods(), "etcd")...); err != nil {
		a.options.Log.Warn("cannot stop the components of a removed node", "error", err)
	}
	if a.server != nil && len(a.spec.Load().Servers()) < 2 {
		return true // there is nobody to tell
	}
	limited, cancel := context.WithTimeout(ctx, a.patience)
	defer cancel()
	a.retry(limited, "be taken off etcd's list", func(ctx context.Context) error {
		err := membership.ReportLeft(ctx, a.agents, a.spec.Load().Servers(), a.machine.Node.Name)
		parted = err == nil
		return err
	})
	return parted
}

// sayLeft is for a node without an etcd member whose kubelet has ended: that may have registered it again before the agent heard of its removal.
func (a *Agent) sayLeft(ctx context.Context) {
	limited, cancel := context.WithTimeout(ctx, a.patience)
	defer cancel()
	if err := membership.ReportLeft(limited, a.agents, a.spec.Load().Servers(), a.machine.Node.Name); err != nil {
		a.options.Log.Warn("this node may be listed in kubernetes still", "reason", err, "command", "kubectl delete node "+a.machine.Node.Name)
	}
}

// partingPatience is for others who start again just then. Where they are gone for good, and this node was ordered to leave
// without them, it is all that this costs.
const partingPatience = 15 * time.Second
