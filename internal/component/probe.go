package component

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"kuorum/internal/cri"
	"kuorum/internal/host"
	"kuorum/internal/pause"
)

const (
	// shortSilence has a program that hangs gone after 24 to 35 s: before Kubernetes takes its node for dead, as a rule.
	shortSilence = 24 * time.Second
	// longSilence is for etcd and API servers. Others do their work meanwhile, and what stalls one may stall all of them.
	longSilence = 80 * time.Second
)

// httpReady probes url: status 200 is ready. Connections are not kept, so
// that each probe is a fresh look at the program.
func httpReady(url string) func(context.Context) error {
	return httpProbe(url, &http.Transport{DisableKeepAlives: true, Proxy: nil})
}

// httpsReady is httpReady over TLS, the server's certificate checked against
// the authority in the file ca. It shows no credentials and hears no secret, so it
// agrees on keys by the curve of our certificates: with ML-KEM and the spare share
// of P-384 that Go 1.27 sends, a handshake costs both ends together about twice as much.
func httpsReady(url, ca string) func(context.Context) error {
	return func(ctx context.Context) error {
		pem, err := os.ReadFile(ca)
		if err != nil {
			return fmt.Errorf("cannot read the authority: %w", err)
		}
		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(pem) {
			return fmt.Errorf("cannot read the authority: %s holds no certificate", ca)
		}
		return httpProbe(url, &http.Transport{
			DisableKeepAlives: true,
			TLSClientConfig:   &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12, CurvePreferences: []tls.CurveID{tls.CurveP256}},
		})(ctx)
	}
}

// connectPatience is well below the time after which a program counts as silent. It is the kernel that takes
// connections, so where none is made a firewall is to blame, and to end the program would mend nothing; but see queueFull.
const connectPatience = 3 * time.Second

func httpProbe(url string, transport *http.Transport) func(context.Context) error {
	transport.DialContext = (&net.Dialer{Timeout: connectPatience}).DialContext
	client := &http.Client{Transport: transport}
	return func(ctx context.Context) error {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			return err
		}
		resp, err := client.Do(req)
		for ctx.Err() == nil && queueFull(err) {
			resp, err = client.Do(req)
		}
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(io.LimitReader(resp.Body, 4096))
		if resp.StatusCode != http.StatusOK {
			return fmt.Errorf("%s: %s: %s", url, resp.Status, failing(string(body)))
		}
		return err
	}
}

// queueFull tells that no connection was made while others wait to be accepted at that port. That is the program's own doing:
// clients of one that stands still fill its queue, and the kernel takes no more.
func queueFull(err error) bool {
	dial, ok := errors.AsType[*net.OpError](err)
	if !ok || dial.Op != "dial" || !dial.Timeout() {
		return false
	}
	to, ok := dial.Addr.(*net.TCPAddr)
	listeners, _ := host.Listeners() // what cannot be seen is not held against it
	return ok && slices.ContainsFunc(listeners, func(l host.Listener) bool { return l.Waiting > 0 && int(l.Address.Port()) == to.Port })
}

// failing keeps the lines of a Kubernetes /readyz answer that say what fails.
func failing(body string) string {
	var lines []string
	for line := range strings.Lines(body) {
		if strings.HasPrefix(line, "[-]") {
			lines = append(lines, strings.TrimSpace(line))
		}
	}
	if lines == nil {
		return strings.TrimSpace(body)
	}
	return strings.Join(lines, ", ")
}

// runtimeReady probes that a container runtime answers at the unix socket: the kernel takes connections for one that hangs, too.
func runtimeReady(socket string) func(context.Context) error {
	return func(ctx context.Context) error {
		runtime, err := cri.New(socket)
		if err != nil {
			return err
		}
		defer runtime.Close()
		return runtime.Ping(ctx)
	}
}

// both is ready when a and b are.
func both(a, b func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error { return errors.Join(a(ctx), b(ctx)) }
}

// unlessDefragmenting passes while the etcd with that data directory writes a new database. It serves no read then, for as long as
// that takes, and tells so only to those who can wait. It removes the file when it fails, and when it starts.
func unlessDefragmenting(data string, probe func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		if copies, _ := fs.Glob(os.DirFS(data), "member/snap/db.tmp.*"); len(copies) > 0 { // the pattern is right
			return nil
		}
		return probe(ctx)
	}
}

// fileReady probes that path exists.
func fileReady(path string) func(context.Context) error {
	return func(context.Context) error {
		_, err := os.Stat(path)
		return err
	}
}

// childReady probes that the process whose number is in the file at path is there, not stopped, and a child of the one in the file
// at parent: one whose parent was killed lives on for a moment. It is for a program that answers nobody.
func childReady(parent, path string) func(context.Context) error {
	return func(context.Context) error {
		ppid, errParent := readPID(parent)
		pid, err := readPID(path)
		switch {
		case err != nil || errParent != nil:
			return cmp.Or(errParent, err)
		case host.Stopped(pid):
			return fmt.Errorf("the process that %s names stands still, or has gone", path)
		case host.Parent(pid) != ppid:
			return fmt.Errorf("the process that %s names is left of an earlier start", path)
		}
		return nil
	}
}

// processWakes waits until the process whose number is in the file at path has gone to sleep once more, and so has woken. It is for one with
// a timer: stopped, deadlocked or in an endless loop it does not.
func processWakes(path string) func(context.Context) error {
	return func(ctx context.Context) error {
		pid, err := readPID(path)
		if err != nil {
			return err
		}
		first, err := host.Sleeps(pid)
		for now := first; err == nil && now == first; now, err = host.Sleeps(pid) {
			if !pause.For(ctx, 250*time.Millisecond) {
				return fmt.Errorf("the process that %s names does not wake: %w", path, ctx.Err())
			}
		}
		return err
	}
}

func readPID(path string) (int, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return 0, fmt.Errorf("%s names no process: %w", path, err)
	}
	return pid, nil
}

// ProxySynced tells whether the kube-proxy that runs here has written its rules of a family, "IPv4" or "IPv6"; false if it does not
// say. Its health would not tell: it is well from before its first try. It blocks until that answers, or ctx ends.
func ProxySynced(ctx context.Context, family string) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("http://127.0.0.1:%d/metrics", portProxyMetrics), nil)
	if err != nil {
		return false
	}
	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	series := fmt.Sprintf("kubeproxy_sync_proxy_rules_last_timestamp_seconds{ip_family=%q} ", family)
	for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
		if at, is := strings.CutPrefix(lines.Text(), series); is {
			return at != "0"
		}
	}
	return false
}
