package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/apiservice"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/endpoint"
	"kuorum/internal/keyring"
	"kuorum/internal/kubeapi"
	"kuorum/internal/loadbalancer"
	"kuorum/internal/lull"
	"kuorum/internal/membership"
	"kuorum/internal/pki"
)

// village is agents of two servers, a worker and maybe etcd nodes on addresses of
// their own, with their files in directories, and nothing that runs.
type village struct {
	spec   *cluster.Spec
	set    *pki.Set
	agents map[string]*Agent
	life   context.Context // of the agents
	end    context.CancelFunc
}

// control is where a server's balancer would take orders.
func (v *village) control(name string) endpoint.Control {
	return endpoint.Control(filepath.Join(v.agents[name].etc, "control.sock"))
}

// session is with that balancer, until the test ends.
func (v *village) session(t *testing.T, name string) endpoint.Session {
	t.Helper()
	s := v.control(name).Session()
	t.Cleanup(s.Close)
	return s
}

func newVillage(t *testing.T) *village {
	t.Helper()
	return newVillageApart(t, 0)
}

func newVillageApart(t *testing.T, etcdNodes int) *village {
	t.Helper()
	spec, err := cluster.NewApart("demo", etcdNodes, 2, 1)
	if err != nil {
		t.Fatal(err)
	}
	return newVillageOf(t, spec)
}

func newVillageOf(t *testing.T, spec *cluster.Spec) *village {
	t.Helper()
	set, err := pki.NewSet(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	local := fmt.Sprintf("127.%d.%d.", 2+rand.N(250), rand.N(256))
	for i := range spec.Spec.Nodes {
		spec.Spec.Nodes[i].Address = fmt.Sprintf("%s%d", local, 11+i)
	}
	v := &village{spec: spec, set: set, agents: map[string]*Agent{}}
	v.life, v.end = context.WithCancel(t.Context())
	for _, n := range spec.Spec.Nodes {
		v.settle(t, n)
	}
	return v
}

// settle gives a node its files, and serves its API as serveAPI does.
func (v *village) settle(t *testing.T, n cluster.Node) {
	t.Helper()
	files, err := v.set.NodeFiles(v.spec, n, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	a := &Agent{
		options: Options{Log: slog.New(slog.DiscardHandler)}, etc: t.TempDir(), machine: component.Machine{Spec: v.spec, Node: n},
		reread: make(chan struct{}, 1), removed: make(chan struct{}),
		book: testBook(t, n.Name),
	}
	a.spec.Store(v.spec)
	if n.Role == cluster.RoleServer {
		a.server = &server{service: apiservice.New(apiservice.Config{Self: n.Name}), leases: &election{}}
	}
	if n.Role == cluster.RoleEtcd {
		a.member = &member{}
	}
	if n.Role == cluster.RoleBalancer {
		a.vip = &loadbalancer.Watch{}
	}
	if err := keyring.Write(a.etc, files); err != nil {
		t.Fatal(err)
	}
	if a.agents, err = membership.NodeClient(a.etc); err != nil {
		t.Fatal(err)
	}
	if a.server != nil {
		api, err := kubeapi.New(filepath.Join(a.etc, "agent.conf"), askAPI) // nobody is there
		if err != nil {
			t.Fatal(err)
		}
		a.server.api = apiClient{api}
	}
	v.agents[n.Name] = a
	mux := http.NewServeMux()
	if n.Role == cluster.RoleServer { // as a server signs, without asking etcd for cluster.yaml
		mux.HandleFunc("POST "+membership.RenewPath, agent.Handle(func(_ *http.Request, in membership.Renewal) (membership.Admission, error) {
			set, err := keyring.Keys(a.etc)
			if err != nil {
				return membership.Admission{}, err
			}
			node, _ := v.spec.Node(in.Name)
			certs, err := set.SignRequests(v.spec, node, in.Requests, time.Now())
			return membership.Admission{Spec: v.spec, Certificates: certs, Trust: set.Trust()}, err
		}))
	}
	if n.Role == cluster.RoleServer {
		mux.Handle("GET "+clientsPath, membersOnly(a.tellClients(v.life, v.session(t, n.Name))))
		lulls := http.NewServeMux()
		a.lullAPI(lulls, v.control(n.Name))
		mux.Handle("POST "+lull.Begin.Path(), membersOnly(lulls))
		mux.Handle("POST "+lull.End.Path(), membersOnly(lulls))
	}
	mux.Handle("POST "+apiservice.PartPath, membersOnly(a.partFrom(v.control(n.Name))))
	mux.Handle("/", membersOnly(a.membersAPI()))
	web := httptest.NewUnstartedServer(mux)
	if err := web.Listener.Close(); err != nil {
		t.Fatal(err)
	}
	if web.Listener, err = net.Listen("tcp", fmt.Sprintf("%s:%d", n.Address, agent.Port)); err != nil {
		t.Fatal(err)
	}
	if web.TLS, err = agentTLS(a.etc); err != nil {
		t.Fatal(err)
	}
	web.StartTLS()
	t.Cleanup(web.Close)
}

// as asks with the certificate of an administrator, a node, or one that another
// set signed.
func (v *village) as(t *testing.T, name string) *agent.Client {
	t.Helper()
	if a, ok := v.agents[name]; ok {
		return a.agents
	}
	pair, err := v.set.AgentClientPair(name, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	config, err := pki.ClientTLS(v.set.Agents.Pair().Cert, pair, "")
	if err != nil {
		t.Fatal(err)
	}
	return agent.NewClient(config, nil)
}

// order is a request to an agent.
type order struct {
	path    string
	in, out any
}

func (v *village) post(t *testing.T, caller, node string, o order) error {
	t.Helper()
	n, _ := v.spec.Node(node)
	return v.as(t, caller).Call(t.Context(), n.Address, o.path, o.in, o.out)
}

// isRefused tells whether an error is that the caller may not.
func isRefused(err error) bool {
	problem, ok := errors.AsType[*cluster.Problem](err)
	return ok && problem.ExitCode() == cluster.ExitRefused
}
