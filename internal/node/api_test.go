package node

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/membership"
	"kuorum/internal/pki"
)

// TestMembersOnly asks over TLS as an agent has it: a caller without
// certificate is told why and reaches no handler.
func TestMembersOnly(t *testing.T) {
	spec, err := cluster.New("demo", 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	set, err := pki.NewSet(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	files, err := set.NodeFiles(spec, spec.Spec.Nodes[0], time.Now())
	if err != nil {
		t.Fatal(err)
	}
	var own, kubelet pki.Pair
	for _, f := range files {
		switch f.Path {
		case "pki/agent.crt":
			own.Cert = f.Data
		case "pki/agent.key":
			own.Key = f.Data
		case "pki/apiserver-kubelet-client.crt":
			kubelet.Cert = f.Data
		case "pki/apiserver-kubelet-client.key":
			kubelet.Key = f.Data
		}
	}
	admin, err := set.AgentClientPair("somebody", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	var reached atomic.Int32
	server := httptest.NewUnstartedServer(membersOnly(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		reached.Add(1)
		agent.WriteJSON(w, true)
	})))
	if server.TLS, err = pki.ServerTLS(set.Agents.Pair().Cert, own); err != nil {
		t.Fatal(err)
	}
	server.StartTLS()
	t.Cleanup(server.Close)

	for _, test := range []struct {
		name string
		pair *pki.Pair
		code int
	}{
		{"stranger", nil, http.StatusUnauthorized},
		{"kubernetes", &kubelet, http.StatusUnauthorized},
		{"agent", &own, http.StatusOK},
		{"admin", &admin, http.StatusOK},
	} {
		t.Run(test.name, func(t *testing.T) {
			config, err := pki.ClientTLS(set.Agents.Pair().Cert, own, "")
			if err != nil {
				t.Fatal(err)
			}
			config.Certificates = nil
			if test.pair != nil {
				pair, err := tls.X509KeyPair(test.pair.Cert, test.pair.Key)
				if err != nil {
					t.Fatal(err)
				}
				config.Certificates = []tls.Certificate{pair}
			}
			transport := &http.Transport{TLSClientConfig: config}
			defer transport.CloseIdleConnections()
			before := reached.Load()
			resp, err := (&http.Client{Transport: transport}).Get(server.URL + agent.StatusPath)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			body, err := io.ReadAll(resp.Body)
			if err != nil {
				t.Fatal(err)
			}
			refused := test.code == http.StatusUnauthorized
			if resp.StatusCode != test.code || (reached.Load() == before) != refused || resp.Close != refused {
				t.Errorf("answered %s, %d calls reached the handler", resp.Status, reached.Load()-before)
			}
			if refused && !strings.Contains(string(body), "certificate of this cluster") {
				t.Errorf("a stranger is told %q", body)
			}
		})
	}
}

// TestStrangersSeeNoRoute: which paths there are is none of their business.
func TestStrangersSeeNoRoute(t *testing.T) {
	api := membersOnly((&Agent{}).membersAPI())
	for _, path := range []string{"/", "/v1/health", agent.StatusPath, "/v1/other"} {
		answer := httptest.NewRecorder()
		api.ServeHTTP(answer, httptest.NewRequest(http.MethodGet, path, nil))
		if answer.Code != http.StatusUnauthorized {
			t.Errorf("%s answers a stranger with %d", path, answer.Code)
		}
	}
}

// TestWhatKeepsAnAgentFromItsTurn: no question, since who asks again and again what a removal would do waits for the turn of
// the very node that is asked; and nothing of a worker's, whose intruder would so keep the authorities that he has.
func TestWhatKeepsAnAgentFromItsTurn(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		method string
		groups []string
		want   int32
	}{
		{http.MethodGet, []string{pki.GroupAdmins}, 0},
		{http.MethodPost, []string{pki.GroupAdmins}, 1},
		{http.MethodPost, []string{pki.GroupAgents, pki.GroupServers}, 1},
		{http.MethodPost, []string{pki.GroupAgents, pki.GroupEtcd}, 1},
		{http.MethodPost, []string{pki.GroupAgents, pki.GroupBalancers}, 0},
		{http.MethodPost, []string{pki.GroupAgents}, 0},
	} {
		a, during := &Agent{}, int32(-1)
		r := httptest.NewRequestWithContext(t.Context(), test.method, membership.RemovePath, nil)
		r.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{{Subject: pkix.Name{Organization: test.groups}}}}}
		a.counted(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { during = a.serves() })).ServeHTTP(httptest.NewRecorder(), r)
		if during != test.want || a.serves() != 0 {
			t.Errorf("%+v: serves %d changes, and %d afterwards", test, during, a.serves())
		}
	}
}

// TestWhoHasFewConnections: workers and balancers, whose machines are the first to be broken into.
func TestWhoHasFewConnections(t *testing.T) {
	t.Parallel()
	api := newAPI(t.TempDir(), nil)
	for groups, want := range map[string]bool{
		pki.GroupAdmins:                            false,
		pki.GroupAgents + " " + pki.GroupServers:   false,
		pki.GroupAgents + " " + pki.GroupEtcd:      false,
		pki.GroupAgents + " " + pki.GroupBalancers: true,
		pki.GroupAgents:                            true,
	} {
		caller := &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{{Subject: pkix.Name{Organization: strings.Fields(groups)}}}}}
		if got := api.Suspects != nil && api.Suspects(caller); got != want {
			t.Errorf("%s has few: %v", groups, got)
		}
	}
}

// TestTurnWaitsForAChange: one that has begun since the turn was taken is not cut off, unless it has no end.
func TestTurnWaitsForAChange(t *testing.T) {
	for takes, want := range map[time.Duration]time.Duration{10 * time.Second: 10 * time.Second, time.Hour: changePatience} {
		synctest.Test(t, func(t *testing.T) {
			a, begun := &Agent{reread: make(chan struct{}, 1)}, time.Now()
			a.changes.Add(1)
			time.AfterFunc(takes, func() { a.changes.Add(-1) })
			go a.makeWay(t.Context(), 0)
			if <-a.reread; time.Since(begun).Truncate(time.Second) != want {
				t.Errorf("beside a change of %v the agent ends after %v", takes, time.Since(begun))
			}
		})
	}
}
