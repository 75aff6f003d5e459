package lab

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/host"
	"kuorum/internal/pki"
	"kuorum/internal/registry"
)

// tunnelWait is how long a connection into the lab may take to be made.
const tunnelWait = 2 * time.Second

// tunnel serves CONNECT: it leads connections into the lab's own network, which
// the host cannot reach.
type tunnel struct {
	allowed   netip.Prefix // nobody else is dialled
	otherwise http.Handler // serves all other methods
}

func (t tunnel) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodConnect {
		t.otherwise.ServeHTTP(w, r)
		return
	}
	address, err := netip.ParseAddrPort(r.Host)
	if err != nil || !t.allowed.Contains(address.Addr()) {
		refuse(w, http.StatusForbidden, fmt.Sprintf("%q is not an address with a port in the lab's network %s", r.Host, t.allowed))
		return
	}
	far, err := (&net.Dialer{Timeout: tunnelWait}).DialContext(r.Context(), "tcp", address.String())
	if err != nil {
		refuse(w, http.StatusBadGateway, err.Error())
		return
	}
	near, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		_ = far.Close() // it was not used yet
		refuse(w, http.StatusInternalServerError, err.Error())
		return
	}
	// Whoever speaks before the answer is none of ours.
	_, err = io.WriteString(near, "HTTP/1.1 200 OK\r\n\r\n")
	if err != nil || buffered.Reader.Buffered() > 0 {
		_, _ = far.Close(), near.Close() // neither was used yet
		return
	}
	splice(near, far) // it ends with the lab process at the latest
}

// splice copies both ways until both sides have ended or one breaks, and closes them. The end of one direction is passed on alone.
func splice(near, far net.Conn) {
	cut := func() { _, _ = near.Close(), far.Close() } // which also ends the other direction's copy
	defer cut()
	pass := func(to, from net.Conn) {
		if _, err := io.Copy(to, from); err != nil || closeWrite(to) != nil {
			cut()
		}
	}
	var out sync.WaitGroup
	out.Go(func() { pass(far, near) })
	pass(near, far)
	out.Wait()
}

func refuse(w http.ResponseWriter, status int, why string) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(report{Error: why}) // the caller has gone: nobody to tell
}

// relayImages fetches for the machines the images that they ask for: the only thing from outside that they get.
func (d *daemon) relayImages(ctx context.Context) error {
	address := d.lab.Spec.RegistryRelay()
	if address == "" {
		return nil
	}
	ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp", address)
	if err != nil {
		return fmt.Errorf("cannot listen for machines that want images: %w", err)
	}
	outside := os.NewFile(outsideFD, "outside")
	server := &http.Server{ReadHeaderTimeout: 5 * time.Second, Handler: registry.NewRelay(func(ctx context.Context, _, address string) (net.Conn, error) {
		return eitherFamily(ctx, func(ctx context.Context, network string) (net.Conn, error) {
			return host.DialIn(ctx, outside, network, address)
		})
	})}
	context.AfterFunc(ctx, func() { _ = server.Close() })
	if err := server.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("cannot serve images: %w", err)
	}
	return nil
}

// Dial connects to an address with a port inside the lab, by way of the lab's
// process. It blocks until the connection is made, for little more than 2 s;
// ctx bounds that alone, not the connection.
func (l *Lab) Dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := l.control(ctx)
	if err != nil {
		return nil, err
	}
	through, err := l.connect(ctx, conn, address)
	if err != nil {
		_ = conn.Close() // what is reported is why it is of no use
		return nil, err
	}
	return through, nil
}

func (l *Lab) connect(ctx context.Context, conn net.Conn, address string) (net.Conn, error) {
	past := time.Unix(1, 0)
	unwatch := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(past) })
	defer unwatch()
	fail := func(err error) (net.Conn, error) {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		return nil, fmt.Errorf("cannot connect to %s in lab %s: %w", address, l.Name, err)
	}
	if _, err := fmt.Fprintf(conn, "CONNECT %[1]s HTTP/1.1\r\nHost: %[1]s\r\n\r\n", address); err != nil {
		return fail(err)
	}
	reader := bufio.NewReader(conn)
	resp, err := http.ReadResponse(reader, &http.Request{Method: http.MethodConnect})
	if err != nil {
		return fail(err)
	}
	if resp.StatusCode != http.StatusOK {
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		if err != nil {
			return fail(err)
		}
		return fail(refusal(resp.Status, body))
	}
	if !unwatch() {
		return fail(context.Cause(ctx)) // the deadline may be set already
	}
	return &tunnelled{Conn: conn, reader: reader}, nil
}

// tunnelled is a connection whose first bytes may have come with the answer.
type tunnelled struct {
	net.Conn
	reader *bufio.Reader
}

func (t *tunnelled) Read(p []byte) (int, error) { return t.reader.Read(p) }

// CloseWrite ends our direction and leaves the other one open.
func (t *tunnelled) CloseWrite() error { return closeWrite(t.Conn) }

func closeWrite(conn net.Conn) error {
	half, ok := conn.(interface{ CloseWrite() error })
	if !ok {
		return net.ErrClosed
	}
	return half.CloseWrite()
}

// Agents asks the agents of the lab's machines from the host, by way of the
// lab's process.
func (l *Lab) Agents() (*agent.Client, error) {
	files, err := l.agentFiles()
	if err != nil {
		return nil, err
	}
	return agentClient(files, l.Dial)
}

func (l *Lab) agentFiles() ([][]byte, error) {
	var files [][]byte
	for _, name := range []string{"agent-ca.crt", "agent.crt", "agent.key"} {
		data, err := os.ReadFile(l.Client(name))
		if err != nil {
			return nil, fmt.Errorf("cannot talk to agents: %w", err)
		}
		files = append(files, data)
	}
	return files, nil
}

// agentClient has the server's name checked against the address it dials.
func agentClient(files [][]byte, dial agent.Dialer) (*agent.Client, error) {
	config, err := pki.ClientTLS(files[0], pki.Pair{Cert: files[1], Key: files[2]}, "")
	if err != nil {
		return nil, fmt.Errorf("cannot talk to agents: %w", err)
	}
	return agent.NewClient(config, dial), nil
}

// agentsNow is a client with the files as they are now, which change with the
// cluster's authorities; while they are written, it is the client of before. The
// caller holds asking, or is the only one.
func (d *daemon) agentsNow() (*agent.Client, error) {
	files, err := d.lab.agentFiles()
	if err == nil && !slices.EqualFunc(files, d.agentFiles, bytes.Equal) {
		var client *agent.Client
		if client, err = agentClient(files, nil); err == nil {
			d.agents, d.agentFiles, d.named = client, files, map[string]*agent.Client{}
		}
	}
	if d.agents != nil {
		return d.agents, nil
	}
	return nil, err
}

// agentOf asks the agent of one node by its name: a machine that was given
// another address cannot prove that one before its node knows of it.
func (d *daemon) agentOf(name string) (*agent.Client, error) {
	d.asking.Lock()
	defer d.asking.Unlock()
	agents, err := d.agentsNow()
	if err != nil {
		return nil, err
	}
	if d.named[name] == nil {
		d.named[name] = agents.With(func(config *tls.Config) *tls.Config { return pki.NamedTLS(config, name) })
	}
	return d.named[name], nil
}

// headStart is that of IPv4 (RFC 8305, 8).
const headStart = 250 * time.Millisecond

// eitherFamily connects by IPv4, or by IPv6 if that is sooner: a VPN may drop all of one without a word. net.Dialer would
// do so in goroutines, which are in the lab's network.
func eitherFamily(ctx context.Context, dial func(ctx context.Context, network string) (net.Conn, error)) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	waiting, begin := context.WithTimeout(ctx, headStart)
	defer begin()
	var six net.Conn
	var sixErr error
	var other sync.WaitGroup
	other.Go(func() {
		<-waiting.Done()
		if sixErr = ctx.Err(); sixErr != nil {
			return
		}
		if six, sixErr = dial(ctx, "tcp6"); sixErr == nil {
			cancel()
		}
	})
	four, err := dial(ctx, "tcp4")
	if err == nil {
		cancel()
	}
	begin()
	other.Wait()
	switch {
	case err != nil && sixErr != nil:
		return nil, fmt.Errorf("%w; by IPv6: %w", err, sixErr)
	case sixErr != nil:
		return four, nil
	case err == nil:
		_ = four.Close() // nothing was written
	}
	return six, nil
}
