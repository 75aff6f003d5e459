package component

import (
	"context"
	"encoding/pem"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/fstest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health/grpc_health_v1"

	authorities "kuorum/internal/pki"
)

func TestHTTPReady(t *testing.T) {
	code, body := http.StatusOK, "ok"
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(code)
		_, _ = w.Write([]byte(body)) // the probe may have gone
	}))
	defer server.Close()
	ready := httpReady(server.URL + "/readyz")
	if err := ready(t.Context()); err != nil {
		t.Errorf("a ready program: %v", err)
	}
	code, body = http.StatusInternalServerError, "[+]ping ok\n[-]etcd failed: reason withheld\n[+]log ok\n[-]poststart failed\nreadyz check failed\n"
	err := ready(t.Context())
	if err == nil || !strings.Contains(err.Error(), "500") || !strings.HasSuffix(err.Error(), "[-]etcd failed: reason withheld, [-]poststart failed") {
		t.Errorf("what fails must be named alone: %v", err)
	}
	code, body = http.StatusServiceUnavailable, "not yet\n"
	if err := ready(t.Context()); err == nil || !strings.HasSuffix(err.Error(), ": not yet") {
		t.Errorf("got %v", err)
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := ready(ended); err == nil {
		t.Error("a probe went on after its context had ended")
	}
	server.Close()
	if err := ready(t.Context()); err == nil {
		t.Error("a program that is gone is ready")
	}
}

func TestHTTPSReady(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer server.Close()
	dir := t.TempDir()
	ca := filepath.Join(dir, "ca.crt")
	write := func(data []byte) {
		if err := os.WriteFile(ca, data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	ready := httpsReady(server.URL, ca)
	if err := ready(t.Context()); err == nil || !strings.Contains(err.Error(), "cannot read the authority") {
		t.Errorf("without an authority: %v", err)
	}
	write([]byte("no certificate"))
	if err := ready(t.Context()); err == nil || !strings.Contains(err.Error(), "holds no certificate") {
		t.Errorf("with a file of nonsense: %v", err)
	}
	write(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	if err := ready(t.Context()); err != nil {
		t.Errorf("with the right authority: %v", err)
	}
	foreign, err := authorities.NewSet(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	other := filepath.Join(dir, "other.crt")
	if err := os.WriteFile(other, foreign.Cluster.Pair().Cert, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := httpsReady(server.URL, other)(t.Context()); err == nil {
		t.Error("a server of another authority is ready")
	}
}

// TestFullQueueIsSilence: the balancers of some fifty nodes fill that of an API server before it counts as hanging.
func TestFullQueueIsSilence(t *testing.T) {
	t.Parallel()
	ln, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	raw, err := ln.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	if closed := raw.Control(func(fd uintptr) { err = syscall.Listen(int(fd), 0) }); closed != nil || err != nil { // room for one
		t.Fatal(closed, err)
	}
	first, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = first.Close() }()
	ctx, cancel := context.WithTimeout(t.Context(), connectPatience+time.Second)
	defer cancel()
	if err := httpReady("http://" + ln.Addr().String())(ctx); err == nil || ctx.Err() == nil {
		t.Errorf("the probe has ended before its time: %v", err)
	}
}

func TestRuntimeAndFileReady(t *testing.T) {
	dir, err := os.MkdirTemp("", "k") //nolint:usetesting // its paths may be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	path := filepath.Join(dir, "s")
	socket, file := runtimeReady(path), fileReady(filepath.Join(dir, "done"))
	if socket(t.Context()) == nil || file(t.Context()) == nil || both(socket, file)(t.Context()) == nil {
		t.Error("ready before anything is there")
	}
	ln, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	brief, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if socket(brief) == nil {
		t.Error("one that hangs is ready")
	}
	runtime := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, call grpc.ServerStream) error {
		return call.SendMsg(&grpc_health_v1.HealthCheckResponse{}) // any message will do
	}))
	defer runtime.Stop()
	go func() { _ = runtime.Serve(ln) }()
	if err := socket(t.Context()); err != nil {
		t.Errorf("somebody answers: %v", err)
	}
	if both(socket, file)(t.Context()) == nil || both(file, socket)(t.Context()) == nil {
		t.Error("one of both is enough")
	}
	if err := os.WriteFile(filepath.Join(dir, "done"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := both(socket, file)(t.Context()); err != nil {
		t.Errorf("both are there: %v", err)
	}
}

// TestDefragmentingIsNoHang: a large database on a slow disk takes minutes.
func TestDefragmentingIsNoHang(t *testing.T) {
	silent := func(context.Context) error { return context.DeadlineExceeded }
	for file, lives := range map[string]bool{"db": false, "db.tmp.2716057": true} {
		data := t.TempDir()
		if err := os.CopyFS(data, fstest.MapFS{"member/snap/" + file: {}}); err != nil {
			t.Fatal(err)
		}
		if err := unlessDefragmenting(data, silent)(t.Context()); (err == nil) != lives {
			t.Errorf("with %s: %v", file, err)
		}
	}
}

// TestChildOfAnotherIsNotReady: that of a keepalived which was killed lives on for a moment, and its file names it still.
func TestChildOfAnotherIsNotReady(t *testing.T) {
	t.Parallel()
	named := func(pid int) string {
		path := filepath.Join(t.TempDir(), "pid")
		if err := os.WriteFile(path, []byte(strconv.Itoa(pid)+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	own := named(os.Getpid())
	if err := childReady(named(os.Getppid()), own)(t.Context()); err != nil {
		t.Errorf("with its parent: %v", err)
	}
	for name, parent := range map[string]string{"another": own, "none": filepath.Join(t.TempDir(), "pid")} {
		if childReady(parent, own)(t.Context()) == nil {
			t.Errorf("it is ready with %s for a parent", name)
		}
	}
}

// TestProcessWakes: only a probe that lasts until its end counts as silence.
func TestProcessWakes(t *testing.T) {
	t.Parallel()
	for script, hangs := range map[string]bool{"while :; do sleep 0.1; done": false, "kill -STOP $$": true, "read never": true, "while :; do :; done": true} {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", script)
		if _, err := cmd.StdinPipe(); err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(t.TempDir(), "pid")
		if err := os.WriteFile(path, []byte(strconv.Itoa(cmd.Process.Pid)+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		probe := func() (silent bool, err error) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			err = processWakes(path)(ctx)
			return ctx.Err() != nil, err
		}
		// A shell wakes while it starts, and late on a busy machine. Twice in a row tells the one from the other.
		right := func() bool {
			silent, err := probe()
			return silent == hangs && (err != nil) == hangs
		}
		for inARow, end := 0, time.Now().Add(time.Minute); inARow < 2; {
			switch {
			case right():
				inARow++
			case time.Now().After(end):
				t.Fatalf("%s: it hangs: %t, and the probe says otherwise", script, hangs)
			default:
				inARow = 0
			}
		}
		_, _ = cmd.Process.Kill(), cmd.Wait()
		if _, err := probe(); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s has ended: %v", script, err)
		}
	}
}
