package registry

import (
	"context"
	"encoding/base64"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// TestRelay asks as containerd does: for the manifest of a tag, and for parts of an image.
func TestRelay(t *testing.T) {
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer server.Close()
	at := strings.TrimPrefix(server.URL, "http://")
	image, err := random.Image(1000, 1)
	if err != nil {
		t.Fatal(err)
	}
	tag, err := name.NewTag(at + "/team/app:2")
	if err == nil {
		err = remote.Write(tag, image)
	}
	if err != nil {
		t.Fatal(err)
	}
	manifest, err := image.RawManifest()
	if err != nil {
		t.Fatal(err)
	}
	digest, err := image.Digest()
	if err != nil {
		t.Fatal(err)
	}
	config, err := image.ConfigName()
	if err != nil {
		t.Fatal(err)
	}
	relay := NewRelay((&net.Dialer{}).DialContext)
	for _, tc := range []struct {
		method, path string
		status       int
		says         string
	}{
		{http.MethodGet, "/v2/team/app/manifests/2?ns=" + at, http.StatusOK, string(manifest)},
		{http.MethodHead, "/v2/team/app/manifests/2?ns=" + at, http.StatusOK, ""},
		{http.MethodGet, "/v2/team/app/blobs/" + config.String() + "?ns=" + at, http.StatusOK, "rootfs"},
		{http.MethodGet, "/v2/team/app/manifests/3?ns=" + at, http.StatusNotFound, ""},
		{http.MethodGet, "/v2/team/app/manifests/2?ns=127.0.0.1:1", http.StatusForbidden, "cannot fetch it: "},
		{http.MethodGet, "/v2/team/app/manifests/2?ns=A%20B", http.StatusBadRequest, "DENIED"},
		{http.MethodGet, "/v2/_catalog?ns=" + at, http.StatusNotFound, "there are manifests"},
		{http.MethodDelete, "/v2/team/app/manifests/2?ns=" + at, http.StatusMethodNotAllowed, "not changed"},
	} {
		w := httptest.NewRecorder()
		relay.ServeHTTP(w, httptest.NewRequest(tc.method, tc.path, nil))
		if w.Code != tc.status || !strings.Contains(w.Body.String(), tc.says) {
			t.Errorf("%s %s: %d, %s", tc.method, tc.path, w.Code, w.Body)
		}
		if tc.method == http.MethodHead && w.Header().Get("Docker-Content-Digest") != digest.String() {
			t.Errorf("containerd is not told which it is: %v", w.Header())
		}
	}
}

// TestRelayOfPrivateImage: the secret of a pod opens a registry, and so does what root's docker login leaves, whenever that is.
func TestRelayOfPrivateImage(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if user, password, _ := req.BasicAuth(); user != "anna" || password != "x" {
			w.Header().Set("WWW-Authenticate", `Basic realm="x"`)
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	defer server.Close()
	at, dir := strings.TrimPrefix(server.URL, "http://"), t.TempDir()
	t.Setenv("DOCKER_CONFIG", dir)
	relay := NewRelay((&net.Dialer{}).DialContext)
	ask := func(password string) *httptest.ResponseRecorder {
		w, req := httptest.NewRecorder(), httptest.NewRequest(http.MethodHead, "/v2/a/b/manifests/1?ns="+at, nil)
		if password != "" {
			req.SetBasicAuth("anna", password)
		}
		relay.ServeHTTP(w, req)
		return w
	}
	if w := ask(""); w.Code != http.StatusUnauthorized || !strings.HasPrefix(w.Header().Get("WWW-Authenticate"), "Basic ") {
		t.Errorf("without credentials: %d, %v", w.Code, w.Header())
	}
	if w := ask("wrong"); w.Code != http.StatusUnauthorized {
		t.Errorf("with wrong ones: %d", w.Code)
	}
	if w := ask("x"); w.Code != http.StatusOK {
		t.Errorf("with the pod's: %d, %s", w.Code, w.Body)
	}
	logIn(t, dir, at, "anna:x")
	if w := ask(""); w.Code != http.StatusOK {
		t.Errorf("after docker login: %d, %s", w.Code, w.Body)
	}
}

// TestLoginAfterARateLimit is what Docker Hub advises then.
func TestLoginAfterARateLimit(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		switch _, _, login := req.BasicAuth(); {
		case req.URL.Path == "/v2/":
			w.Header().Set("WWW-Authenticate", `Basic realm="x"`)
			w.WriteHeader(http.StatusUnauthorized)
		case !login:
			w.WriteHeader(http.StatusTooManyRequests)
		}
	}))
	defer server.Close()
	at, dir := strings.TrimPrefix(server.URL, "http://"), t.TempDir()
	t.Setenv("DOCKER_CONFIG", dir)
	relay := NewRelay((&net.Dialer{}).DialContext)
	for _, want := range []int{http.StatusTooManyRequests, http.StatusOK} {
		w := httptest.NewRecorder()
		relay.ServeHTTP(w, httptest.NewRequest(http.MethodHead, "/v2/a/b/manifests/1?ns="+at, nil))
		if w.Code != want {
			t.Errorf("got %d, want %d", w.Code, want)
		}
		logIn(t, dir, at, "anna:x")
	}
}

// logIn leaves in dir what docker login does.
func logIn(t *testing.T, dir, registry, credentials string) {
	t.Helper()
	login := `{"auths": {"` + registry + `": {"auth": "` + base64.StdEncoding.EncodeToString([]byte(credentials)) + `"}}}`
	if err := os.WriteFile(filepath.Join(dir, "config.json"), []byte(login), 0o600); err != nil {
		t.Fatal(err)
	}
}

// TestRelayWithAnOldLogin: a public image needs no login, and root's may have ended.
func TestRelayWithAnOldLogin(t *testing.T) {
	var server *httptest.Server
	server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		_, _, login := req.BasicAuth()
		switch {
		case req.URL.Path == "/token" && login:
			w.WriteHeader(http.StatusUnauthorized)
		case req.URL.Path == "/token":
			_, _ = w.Write([]byte(`{"token": "all"}`))
		case req.Header.Get("Authorization") != "Bearer all":
			w.Header().Set("WWW-Authenticate", `Bearer realm="`+server.URL+`/token"`)
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	defer server.Close()
	at, dir := strings.TrimPrefix(server.URL, "http://"), t.TempDir()
	t.Setenv("DOCKER_CONFIG", dir)
	logIn(t, dir, at, "anna:old")
	w := httptest.NewRecorder()
	NewRelay((&net.Dialer{}).DialContext).ServeHTTP(w, httptest.NewRequest(http.MethodHead, "/v2/a/b/manifests/1?ns="+at, nil))
	if w.Code != http.StatusOK {
		t.Errorf("got %d, %v", w.Code, w.Header())
	}
}

// TestRelayOfForbiddenImage: a pod's secret is asked for also where a registry, or who gives its tokens, forbids strangers
// all. A helper for docker's passwords that does not work here is in nobody's way.
func TestRelayOfForbiddenImage(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("DOCKER_CONFIG", dir)
	if err := os.WriteFile(filepath.Join(dir, "config.json"), []byte(`{"credsStore": "missing"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, forbidden := range []string{"/token", "/v2/a/b/manifests/1"} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			user, _, known := req.BasicAuth()
			switch {
			case req.URL.Path == forbidden && user != "anna" && req.Header.Get("Authorization") != "Bearer hers":
				w.WriteHeader(http.StatusForbidden)
			case req.URL.Path == "/token":
				_, _ = io.WriteString(w, `{"token": "hers"}`)
			case forbidden == "/token" && req.Header.Get("Authorization") == "":
				w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+req.Host+`/token",service="x"`)
				w.WriteHeader(http.StatusUnauthorized)
			case !known && forbidden != "/token" && req.URL.Path == "/v2/":
				w.Header().Set("WWW-Authenticate", `Basic realm="x"`)
				w.WriteHeader(http.StatusUnauthorized)
			}
		}))
		relay := NewRelay((&net.Dialer{}).DialContext)
		for user, want := range map[string]int{"": http.StatusUnauthorized, "anna": http.StatusOK} {
			w, req := httptest.NewRecorder(), httptest.NewRequest(http.MethodHead, "/v2/a/b/manifests/1?ns="+strings.TrimPrefix(server.URL, "http://"), nil)
			if user != "" {
				req.SetBasicAuth(user, "x")
			}
			if relay.ServeHTTP(w, req); w.Code != want {
				t.Errorf("%s forbidden, %q: %d instead of %d, %s", forbidden, user, w.Code, want, w.Body)
			}
		}
		server.Close()
	}
}

// TestRelayIsPatient, but not for longer than containerd is.
func TestRelayIsPatient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		relay := NewRelay(func(context.Context, string, string) (net.Conn, error) {
			<-time.After(127 * time.Second) // as long as the kernel tries
			return nil, errors.New("timed out")
		})
		w, start := httptest.NewRecorder(), time.Now()
		relay.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodHead, "/v2/a/b/manifests/1?ns=example.org", nil))
		if took := time.Since(start); took > 25*time.Second || w.Code != http.StatusForbidden || !strings.Contains(w.Body.String(), "does not answer") {
			t.Errorf("%d after %v: %s", w.Code, took, w.Body)
		}
		<-time.After(5 * time.Minute) // for all connections, also to a second scheme
	})
}

// TestRelayLeadsNowhereElse: who may choose a registry, as each pod may, must not read what only the host reaches.
func TestRelayLeadsNowhereElse(t *testing.T) {
	var secret, registry *httptest.Server
	secret = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "secret") }))
	defer secret.Close()
	registry = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if strings.Contains(req.URL.Path, "manifests") {
			http.Redirect(w, req, secret.URL, http.StatusFound)
		}
	}))
	defer registry.Close()
	relay := NewRelay(func(ctx context.Context, network, address string) (net.Conn, error) {
		if strings.HasPrefix(address, "example.localhost:") { // the registry is somewhere else, as far as anybody can tell
			address = registry.Listener.Addr().String()
			conn, err := (&net.Dialer{}).DialContext(ctx, network, address)
			return distant{conn}, err
		}
		return (&net.Dialer{}).DialContext(ctx, network, address)
	})
	w := httptest.NewRecorder()
	relay.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/v2/a/b/manifests/1?ns=example.localhost:80", nil))
	if w.Code != http.StatusForbidden || strings.Contains(w.Body.String(), "secret") || !strings.Contains(w.Body.String(), "this computer's own") {
		t.Errorf("%d, %s", w.Code, w.Body)
	}
}

// TestRelayForgetsTheWayHome: that a pod may ask this computer for an image opens no way for what another registry, or the
// other address of its name, leads to.
func TestRelayForgetsTheWayHome(t *testing.T) {
	secret := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "secret") }))
	defer secret.Close()
	_, port, _ := net.SplitHostPort(secret.Listener.Addr().String())
	for _, target := range []string{secret.URL, "http://example.localhost:" + port} {
		registry := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			if strings.Contains(req.URL.Path, "manifests") {
				http.Redirect(w, req, target+"/api", http.StatusFound)
			}
		}))
		relay := NewRelay(func(ctx context.Context, network, address string) (net.Conn, error) {
			switch {
			case strings.HasPrefix(address, "example.localhost:") && !strings.HasSuffix(address, port):
				conn, err := (&net.Dialer{}).DialContext(ctx, network, registry.Listener.Addr().String())
				return distant{conn}, err
			case strings.HasPrefix(address, "example.localhost:"): // it has another address by now
				address = secret.Listener.Addr().String()
			}
			return (&net.Dialer{}).DialContext(ctx, network, address)
		})
		for _, from := range []string{secret.Listener.Addr().String(), "example.localhost:80"} {
			w := httptest.NewRecorder()
			relay.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/v2/a/b/manifests/1?ns="+from, nil))
			if from == "example.localhost:80" && (w.Code != http.StatusForbidden || !strings.Contains(w.Body.String(), "this computer's own")) {
				t.Errorf("%s: %d, %s", target, w.Code, w.Body)
			}
		}
		registry.Close()
	}
}

// TestRelayTakesTheProxyOfEachRequest: a company's registry is reached without one, and keeps its blobs in a cloud. The proxy is on
// this computer, as the end of a tunnel is.
func TestRelayTakesTheProxyOfEachRequest(t *testing.T) {
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) { _, _ = io.WriteString(w, req.RequestURI) }))
	defer proxy.Close()
	registry := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if strings.Contains(req.URL.Path, "blobs") {
			http.Redirect(w, req, "http://cloud.invalid/blob", http.StatusFound)
		}
	}))
	defer registry.Close()
	relay := NewRelay((&net.Dialer{}).DialContext)
	ways := relay.via.(via)
	ways.far.Proxy = func(req *http.Request) (*url.URL, error) {
		if req.URL.Host == "cloud.invalid" {
			return url.Parse(proxy.URL)
		}
		return nil, nil //nolint:nilnil // as net/http has it
	}
	w := httptest.NewRecorder()
	relay.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/v2/a/b/blobs/x?ns="+registry.Listener.Addr().String(), nil))
	if w.Code != http.StatusOK || w.Body.String() != "http://cloud.invalid/blob" {
		t.Errorf("%d, %s", w.Code, w.Body)
	}
}

// distant is a connection with an address of the Internet.
type distant struct{ net.Conn }

func (distant) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 80} }

// TestRelayIsCutShort: what a registry has not sent to its end must not look whole.
func TestRelayIsCutShort(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if strings.Contains(req.URL.Path, "blobs") {
			_, _ = io.WriteString(w, "half")
			_ = http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		}
	}))
	defer server.Close()
	near := httptest.NewServer(NewRelay((&net.Dialer{}).DialContext))
	defer near.Close()
	resp, err := http.Get(near.URL + "/v2/a/b/blobs/x?ns=" + strings.TrimPrefix(server.URL, "http://"))
	if err != nil {
		return // not even the head of the answer had gone out
	}
	defer resp.Body.Close()
	if got, err := io.ReadAll(resp.Body); err == nil {
		t.Errorf("%q seems to be all", got)
	}
}

// TestRelayDialsAsTold: nothing but its dial has a way out.
func TestRelayDialsAsTold(t *testing.T) {
	var asked string
	relay := NewRelay(func(_ context.Context, _, address string) (net.Conn, error) {
		asked = address
		return nil, errors.New("no")
	})
	for from, want := range map[string]string{"docker.io": "index.docker.io:", "localhost": "localhost:"} { // which is no part of docker.io's
		w := httptest.NewRecorder()
		relay.ServeHTTP(w, httptest.NewRequest(http.MethodHead, "/v2/team/app/manifests/latest?ns="+from, nil))
		if !strings.HasPrefix(asked, want) || w.Code != http.StatusForbidden {
			t.Errorf("%s: asked %q, %d", from, asked, w.Code)
		}
	}
}
