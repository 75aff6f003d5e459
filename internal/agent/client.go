// Package agent is both ends of the API that every node's agent serves: where
// it is, how to ask it, what it means when it does not answer, and its sockets.
// What it answers is up to package node.
package agent

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/host"
)

// Port is where an agent's API listens, with mutual TLS.
const Port = 9443

// StatusPath answers GET with a cluster.NodeStatus, probed at that moment.
const StatusPath = "/v1/status"

// patience is how long an agent may take to answer. Its own probes take a
// second at most; a machine that is black-holed costs its caller all of it.
const patience = 1500 * time.Millisecond

// maxTries of nextWithin each outlast partingTime, and the making of an agent.
const maxTries = 7

// Client asks agents. It keeps no state but idle connections and may be used
// by several goroutines.
type Client struct {
	http   *http.Client
	config *tls.Config
	dial   Dialer
}

// Dialer connects to host:port. It must end with its context.
type Dialer func(ctx context.Context, address string) (net.Conn, error)

// NewClient uses the certificates of config; each agent must prove the address
// that it is asked at. A nil dial takes this process's own network.
func NewClient(config *tls.Config, dial Dialer) *Client {
	if dial == nil {
		own := &net.Dialer{Timeout: patience}
		dial = func(ctx context.Context, address string) (net.Conn, error) {
			return own.DialContext(ctx, "tcp", address)
		}
	}
	// No redirect is followed: a worker could lead an order, and the caller's certificate, to a server (ADR 0049).
	stay := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &Client{config: config, dial: dial, http: &http.Client{CheckRedirect: stay, Transport: &http.Transport{
		DialContext:     func(ctx context.Context, _, address string) (net.Conn, error) { return dial(ctx, address) },
		TLSClientConfig: config, TLSHandshakeTimeout: patience, IdleConnTimeout: time.Minute,
	}}}
}

// With is a client that asks in the same way, but with other rules of whom to
// believe: change gets the client's settings, which it must leave as they are,
// and returns others, such as those of pki.NamedTLS.
func (c *Client) With(change func(*tls.Config) *tls.Config) *Client {
	return NewClient(change(c.config), c.dial)
}

// Watchful is a client for those who wait for news: its calls fail when the other machine has been out of reach for three
// seconds. After a longer cut TCP would send the answer again only when about as much time has passed once more.
func (c *Client) Watchful() *Client {
	return NewClient(c.config, func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := c.dial(ctx, address)
		if tcp, ok := conn.(*net.TCPConn); ok {
			_ = host.EndWhenUnheard(tcp, 3*time.Second) // it is of use without
		}
		return conn, err
	})
}

// Report asks the agent of n for its status. It blocks for 1.5 s at most and
// always returns a report: one with an Error when the agent does not answer, or with nothing that may be believed.
func (c *Client) Report(ctx context.Context, n cluster.Node) cluster.NodeReport {
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	report := cluster.NodeReport{Name: n.Name, Role: n.Role, Address: n.Address}
	asked := time.Now()
	resp, err := c.send(limited, n.Address, StatusPath, nil)
	if err == nil {
		defer resp.Body.Close()
		report.Status, err = readStatus(resp)
	}
	if err != nil {
		report.Error, report.Expired = Explain(err), expiredHere(err) || expiredThere(err)
		return report
	}
	report.ClockOffset = clockOffset(asked, time.Now(), report.Status.Time)
	return report
}

// Lives tells whether the agent of n answers at all, for callers who must not take a slow machine for a dead one. It blocks
// for 4.5 s at most; a connection that cannot be made is given up as soon as Report does.
func (c *Client) Lives(ctx context.Context, n cluster.Node) bool {
	limited, cancel := context.WithTimeout(ctx, 3*patience)
	defer cancel()
	return c.Call(limited, n.Address, StatusPath, nil, &struct{}{}) == nil
}

// Reports asks the agents of all nodes at once, and so takes no longer than
// the slowest of them.
func (c *Client) Reports(ctx context.Context, nodes []cluster.Node) []cluster.NodeReport {
	reports := make([]cluster.NodeReport, len(nodes))
	var all sync.WaitGroup
	for i, n := range nodes {
		all.Go(func() { reports[i] = c.Report(ctx, n) })
	}
	all.Wait()
	return reports
}

// Call posts in as JSON to the agent at address, or gets if it is nil, and
// reads its answer into out, unless that is nil. It blocks until ctx ends. What
// the agent refuses is a *cluster.Problem, word for word. No text has control characters, but for new lines and tabs.
// An agent that is being made anew is waited for, some 8 s at most. The connection serves the next call only if the answer is read.
func (c *Client) Call(ctx context.Context, address, path string, in, out any) error {
	resp, err := c.send(ctx, address, path, in)
	for try := 1; err == nil && resp.Header.Get("Retry-After") != "" && try < maxTries; try++ {
		_ = resp.Body.Close() // it is empty
		resp, err = c.send(ctx, address, path, in)
	}
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return readAnswer(resp, maxAnswer, out)
}

func (c *Client) send(ctx context.Context, address, path string, in any) (*http.Response, error) {
	method, body := http.MethodGet, io.Reader(nil)
	if in != nil {
		method = http.MethodPost
		data, err := json.Marshal(in)
		if err != nil {
			return nil, fmt.Errorf("cannot ask the agent at %s: %w", address, err)
		}
		body = bytes.NewReader(data)
	}
	url := "https://" + net.JoinHostPort(address, strconv.Itoa(Port)) + path
	req, err := http.NewRequestWithContext(ctx, method, url, body)
	if err != nil {
		return nil, err
	}
	return c.http.Do(req)
}

// Refusal is a cluster.Problem on its way from an agent to its caller.
type Refusal struct {
	What string `json:"what"`
	Why  string `json:"why,omitempty"`
	Do   string `json:"do,omitempty"`
	Exit int    `json:"exit"`
}

// Refuse makes a Refusal of any error, and the HTTP status that goes with it.
func Refuse(err error) (Refusal, int) {
	problem, ok := errors.AsType[*cluster.Problem](err)
	if !ok {
		return Refusal{What: err.Error(), Exit: cluster.ExitError}, http.StatusInternalServerError
	}
	r := Refusal{What: problem.What, Why: problem.Why, Do: problem.Do, Exit: problem.ExitCode()}
	if problem.Err != nil {
		r.Why = strings.TrimPrefix(r.Why+"\n"+problem.Err.Error(), "\n")
	}
	switch r.Exit {
	case cluster.ExitUsage:
		return r, http.StatusBadRequest
	case cluster.ExitRefused:
		return r, http.StatusConflict
	case cluster.ExitNoQuorum:
		return r, http.StatusServiceUnavailable
	}
	return r, http.StatusInternalServerError
}

func (r Refusal) problem() error {
	if r.Exit < cluster.ExitError || r.Exit > cluster.ExitTimeout { // of 256 a shell would see 0
		r.Exit = cluster.ExitError
	}
	return &cluster.Problem{What: r.What, Why: r.Why, Do: r.Do, Exit: r.Exit}
}

// clockOffset is by how much a clock was ahead that showed remote at some
// moment between asked and answered. The node stamps its answer last, so the
// nearest of the two is taken: an offset below the answer's own time is none.
func clockOffset(asked, answered, remote time.Time) cluster.Duration {
	switch {
	case remote.After(answered):
		return cluster.Duration(remote.Sub(answered))
	case remote.Before(asked):
		return cluster.Duration(remote.Sub(asked))
	}
	return 0
}

// Explain says in words why an agent did not answer.
func Explain(err error) string {
	var network net.Error
	var certificate *tls.CertificateVerificationError
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return "the machine answers, but its agent does not run"
	case errors.Is(err, ErrDeclined):
		return "the machine answers, but its agent is stopping the node, or starting anew"
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return "there is no way to it: the machine is off or cut off, or a firewall refuses"
	case expiredThere(err):
		return "by its clock the certificate of who asks has ended, or has not begun"
	case errors.As(err, &certificate):
		return "its agent's certificate is not accepted: " + certificate.Err.Error()
	case errors.Is(err, context.DeadlineExceeded), errors.As(err, &network) && network.Timeout():
		return fmt.Sprintf("no answer within %v: the machine is off, cut off or frozen", patience)
	}
	return err.Error()
}

// expiredHere tells whether an agent's certificate has ended by our clock, or has not begun.
func expiredHere(err error) bool {
	invalid, ok := errors.AsType[x509.CertificateInvalidError](err)
	return ok && invalid.Reason == x509.Expired
}

// expiredThere tells whether an agent says that of ours. crypto/tls exports no type for the alerts that it gets.
func expiredThere(err error) bool {
	const certificateExpired = tls.AlertError(45) // RFC 8446, section 6
	return strings.HasSuffix(err.Error(), "remote error: "+certificateExpired.Error())
}
