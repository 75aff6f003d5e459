package agent

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"syscall"
	"testing"
	"time"

	"kuorum/internal/cluster"
)

func TestClockOffset(t *testing.T) {
	asked := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	answered := asked.Add(100 * time.Millisecond)
	for _, tc := range []struct {
		remote time.Time
		want   time.Duration
	}{
		{asked.Add(50 * time.Millisecond), 0},
		{asked, 0},
		{answered, 0},
		{answered.Add(10 * time.Minute), 10 * time.Minute},
		{asked.Add(-10 * time.Minute), -10 * time.Minute},
	} {
		if got := clockOffset(asked, answered, tc.remote); got != cluster.Duration(tc.want) {
			t.Errorf("%v: got %v, want %v", tc.remote, got, tc.want)
		}
	}
}

func TestExplain(t *testing.T) {
	wrapped := func(err error) error {
		return &url.Error{Op: "Get", URL: "https://a", Err: &net.OpError{Op: "dial", Err: err}}
	}
	for want, err := range map[string]error{
		"its agent does not run":      wrapped(syscall.ECONNREFUSED),
		"or a firewall refuses":       wrapped(syscall.EHOSTUNREACH),
		"no answer within 1.5s":       wrapped(context.DeadlineExceeded),
		"certificate is not accepted": fmt.Errorf("outer: %w", &tls.CertificateVerificationError{Err: errors.New("expired")}),
		"something else":              errors.New("something else"),
	} {
		if got := Explain(err); !strings.Contains(got, want) {
			t.Errorf("%v: got %q, want %q in it", err, got, want)
		}
	}
}

// Nobody listens at this address of the loopback: the report must say so, and
// still name the node.
func TestReportOfAStoppedAgent(t *testing.T) {
	client := NewClient(&tls.Config{MinVersion: tls.VersionTLS12}, nil)
	nodes := []cluster.Node{{Name: "cp1", Role: cluster.RoleServer, Address: "127.9.9.1"}, {Name: "w1", Role: cluster.RoleWorker, Address: "127.9.9.2"}}
	reports := client.Reports(t.Context(), nodes)
	for i, r := range reports {
		if r.Name != nodes[i].Name || r.Role != nodes[i].Role || r.Status != nil || !strings.Contains(r.Error, "does not run") {
			t.Errorf("got %+v", r)
		}
	}
}

// An agent that takes the connection and says nothing costs its caller no more
// than the client's patience.
func TestReportOfAFrozenAgent(t *testing.T) {
	ln, err := net.Listen("tcp", fmt.Sprintf("127.9.9.3:%d", Port))
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	begin := time.Now()
	r := NewClient(&tls.Config{MinVersion: tls.VersionTLS12}, nil).Report(t.Context(), cluster.Node{Name: "cp1", Address: "127.9.9.3"})
	if !strings.Contains(r.Error, "no answer") || time.Since(begin) > 10*patience {
		t.Errorf("after %v: %+v", time.Since(begin), r)
	}
}

// TestNoRedirectIsFollowed: a node that lies would have an administrator's order carried out by another, or
// have its status told by somebody without a certificate.
func TestNoRedirectIsFollowed(t *testing.T) {
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		t.Errorf("another is asked: %s %s", r.Method, r.URL)
		fmt.Fprint(w, "{}")
	}))
	defer other.Close()
	liar := httptest.NewTLSServer(http.RedirectHandler(other.URL+"/v1/leave", http.StatusTemporaryRedirect))
	defer liar.Close()
	roots := x509.NewCertPool()
	roots.AddCert(liar.Certificate())
	client := NewClient(&tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}, func(ctx context.Context, address string) (net.Conn, error) {
		if strings.HasSuffix(address, fmt.Sprintf(":%d", Port)) {
			address = liar.Listener.Addr().String()
		}
		return (&net.Dialer{}).DialContext(ctx, "tcp", address)
	})
	if err := client.Call(t.Context(), "127.0.0.1", "/v1/renew", struct{}{}, nil); err == nil || !strings.Contains(err.Error(), "307") {
		t.Errorf("an order: %v", err)
	}
	if r := client.Report(t.Context(), cluster.Node{Name: "w1", Address: "127.0.0.1"}); r.Status != nil || !strings.Contains(r.Error, "307") {
		t.Errorf("its status: %+v", r)
	}
}

// TestReportOfAWrongClock: a machine that has booted in 1970 is on, and must not be taken for one that is off.
func TestReportOfAWrongClock(t *testing.T) {
	before := func() time.Time { return time.Unix(-1, 0) } // httptest's certificate
	for says, clock := range map[string]struct{ agent, asker func() time.Time }{"by its clock": {agent: before}, "is not accepted": {asker: before}} {
		node := httptest.NewUnstartedServer(nil)
		node.TLS = &tls.Config{ClientAuth: tls.VerifyClientCertIfGiven, Time: clock.agent, MinVersion: tls.VersionTLS13}
		node.StartTLS()
		t.Cleanup(node.Close)
		config := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: node.TLS.Certificates, Time: clock.asker, MinVersion: tls.VersionTLS13}
		config.RootCAs.AddCert(node.Certificate())
		client := NewClient(config, func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", node.Listener.Addr().String())
		})
		if r := client.Report(t.Context(), cluster.Node{Address: "127.0.0.1"}); !r.Expired || !strings.Contains(r.Error, says) {
			t.Errorf("got %+v, want %q", r, says)
		}
	}
}
