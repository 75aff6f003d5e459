// Package registry has one computer fetch images for others that reach no registry, as the machines of a lab.
package registry

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"sync"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// Relay is a mirror of all registries: it asks the one that containerd names, with what the pod's secret or `docker login`
// says, and keeps no images.
type Relay struct {
	via http.RoundTripper

	mu    sync.Mutex
	known map[visitor]http.RoundTripper // with what the registry wants to see
}

// visitor is who wants images of a repository.
type visitor struct{ repository, user, password string }

// NewRelay reaches registries by dial, or by the proxies that the environment names.
func NewRelay(dial func(ctx context.Context, network, address string) (net.Conn, error)) *Relay {
	transport := func(may func(*asked, string) bool) *http.Transport {
		return &http.Transport{
			DialContext: guarded(dial, may), Proxy: http.ProxyFromEnvironment, ForceAttemptHTTP2: true, TLSHandshakeTimeout: 10 * time.Second, IdleConnTimeout: 30 * time.Second,
		}
	}
	v := via{
		far: transport(func(a *asked, address string) bool { return address == a.proxy }),
		own: transport(func(a *asked, address string) bool { return address == a.proxy || hostOf(address) == a.registry }),
	}
	v.own.DisableKeepAlives = true // each connection is asked for
	return &Relay{known: map[visitor]http.RoundTripper{}, via: v}
}

// via keeps who may choose registries, as each pod may, from reading what only this computer reaches. Redirects, and those who
// give tokens, may lead anywhere, and names to other addresses than a moment ago.
type via struct {
	far *http.Transport // never to this computer itself, but for its proxy
	own *http.Transport // to it as well, if that is the registry
}

// RoundTrip implements http.RoundTripper.
func (v via) RoundTrip(req *http.Request) (*http.Response, error) {
	registry, _ := req.Context().Value(registryKey{}).(string)
	req = req.WithContext(context.WithValue(req.Context(), asked{}, &asked{registry: registry, proxy: v.proxyOf(req)}))
	resp, err := v.far.RoundTrip(req)
	if !errors.Is(err, errOwn) || req.Response != nil && !local(req.URL.Hostname()) { // a redirect to a name: whose it is may have changed
		return resp, err
	}
	return v.own.RoundTrip(req)
}

// proxyOf is the one that the request goes by, with its port; empty: none. That of a redirect need not be the registry's.
func (v via) proxyOf(req *http.Request) string {
	proxy, err := v.far.Proxy(req)
	if err != nil || proxy == nil {
		return ""
	}
	port := map[string]string{"http": "80", "https": "443", "socks5": "1080", "socks5h": "1080"}[proxy.Scheme]
	return net.JoinHostPort(proxy.Hostname(), cmp.Or(proxy.Port(), port))
}

// local tells whether a host is this computer by whatever names are looked up.
func local(host string) bool {
	a, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && a.IsLoopback()
}

// registryKey is, in a context, that of the host whose image is wanted.
type registryKey struct{}

// asked is a request's registry, and its proxy. It is its own key in a context.
type asked struct{ registry, proxy string }

// errOwn is why this computer is not asked.
var errOwn = errors.New("which is this computer's own")

// guarded leads to this computer itself only where that may be.
func guarded(dial func(ctx context.Context, network, address string) (net.Conn, error), may func(*asked, string) bool) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		from, _ := ctx.Value(asked{}).(*asked)
		far, _ := netip.ParseAddrPort(conn.RemoteAddr().String())
		if a := far.Addr().Unmap(); (a.IsLoopback() || a.IsLinkLocalUnicast()) && (from == nil || !may(from, address)) {
			return nil, errors.Join(fmt.Errorf("its registry leads to %s, %w", address, errOwn), conn.Close())
		}
		return conn, nil
	}
}

// Variables are those of the environment that say how registries are reached and trusted, and with which credentials.
func Variables() []string { return append(WayVariables(), "HOME", "DOCKER_CONFIG") }

// WayVariables are Variables but those of credentials: what holds for all users of a computer.
func WayVariables() []string {
	return []string{"HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "NO_PROXY", "no_proxy", "SSL_CERT_FILE", "SSL_CERT_DIR"}
}

const (
	// mostKnown visitors are remembered: pods choose the names of repositories.
	mostKnown = 1000
	// patience is with a registry that does not begin to answer. That of containerd with its mirrors is 30 s.
	patience = 20 * time.Second
)

var errSilent = fmt.Errorf("its registry does not answer within %v", patience)

// wanted is a manifest or a part of an image. See the distribution specification of OCI.
var wanted = regexp.MustCompile(`^/v2/(.+)/(?:manifests|blobs)/[^/]+$`)

func (r *Relay) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	if req.Method != http.MethodGet && req.Method != http.MethodHead {
		refuse(w, http.StatusMethodNotAllowed, "images are fetched here, not changed")
		return
	}
	match := wanted.FindStringSubmatch(req.URL.Path)
	if match == nil {
		refuse(w, http.StatusNotFound, "there are manifests and blobs of images here")
		return
	}
	from, err := name.NewRegistry(req.URL.Query().Get("ns"), name.StrictValidation) // containerd says whose mirror it asks
	if err != nil {
		refuse(w, http.StatusBadRequest, err.Error())
		return
	}
	ctx, giveUp := context.WithCancelCause(req.Context())
	defer giveUp(nil)
	ctx = context.WithValue(ctx, registryKey{}, (&url.URL{Host: from.RegistryStr()}).Hostname())
	late := time.AfterFunc(patience, func() { giveUp(errSilent) })
	answer, err := r.ask(req.WithContext(ctx), from.Repo(match[1]))
	late.Stop()
	if err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		// Of this status containerd hands on the words, in place of its own error when it asks the registry itself.
		refuse(w, http.StatusForbidden, fmt.Sprintf("the computer of this lab cannot fetch it: %v", err))
		return
	}
	defer answer.Body.Close()
	pass(w, answer)
}

func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}

func pass(w http.ResponseWriter, answer *http.Response) {
	if answer.StatusCode == http.StatusUnauthorized { // containerd comes again with the secret of the pod, if it has one
		w.Header().Set("WWW-Authenticate", `Basic realm="registry"`)
	}
	for _, key := range []string{"Content-Type", "Content-Length", "Content-Range", "Accept-Ranges", "Docker-Content-Digest"} {
		if value := answer.Header.Get(key); value != "" {
			w.Header().Set(key, value)
		}
	}
	w.WriteHeader(answer.StatusCode)
	if _, err := io.Copy(w, answer.Body); err != nil {
		panic(http.ErrAbortHandler) // else it would look whole; so containerd asks for the rest
	}
}

func (r *Relay) ask(req *http.Request, repository name.Repository) (*http.Response, error) {
	who := visitor{repository: repository.Name()}
	who.user, who.password, _ = req.BasicAuth()
	through, err := r.transport(req.Context(), repository, who)
	if err != nil {
		return who.refused(err)
	}
	out, err := http.NewRequestWithContext(req.Context(), req.Method, repository.Scheme()+"://"+repository.RegistryStr()+req.URL.EscapedPath(), nil)
	if err != nil {
		return nil, err
	}
	for _, key := range []string{"Accept", "Range"} {
		out.Header[key] = req.Header.Values(key)
	}
	answer, err := (&http.Client{Transport: through}).Do(out)
	if err != nil || answer.StatusCode >= http.StatusBadRequest { // strangers are also told that there is no such image, or to come later
		r.mu.Lock()
		delete(r.known, who) // root may log in before the next try
		r.mu.Unlock()
	}
	if err != nil {
		return who.refused(err)
	}
	if who.mayComeAgain(answer.StatusCode) {
		answer.StatusCode = http.StatusUnauthorized
	}
	return answer, nil
}

// refused is the answer that asks for credentials, if these may be all that is missing, else the error.
func (v visitor) refused(err error) (*http.Response, error) {
	if refusal, ok := errors.AsType[*transport.Error](err); ok && v.mayComeAgain(refusal.StatusCode) {
		return &http.Response{StatusCode: http.StatusUnauthorized, Body: http.NoBody}, nil
	}
	return nil, err
}

// mayComeAgain tells whether credentials may be all that is missing. Some registries forbid strangers what they would
// show to others, and containerd sends a pod's secret only to who asks for one.
func (v visitor) mayComeAgain(status int) bool {
	return status == http.StatusUnauthorized || status == http.StatusForbidden && v.user == ""
}

// transport is made once for a visitor: to find out what the registry wants takes two requests.
func (r *Relay) transport(ctx context.Context, repository name.Repository, who visitor) (http.RoundTripper, error) {
	r.mu.Lock()
	through := r.known[who]
	r.mu.Unlock()
	if through != nil {
		return through, nil
	}
	var credentials authn.Authenticator = &authn.Basic{Username: who.user, Password: who.password}
	var err error
	if who.user == "" {
		if credentials, err = authn.DefaultKeychain.Resolve(repository); err != nil {
			credentials = authn.Anonymous // a helper of docker's may not work here, and the image may be public
		}
	}
	scopes := []string{repository.Scope(transport.PullScope)}
	through, err = transport.NewWithContext(ctx, repository.Registry, credentials, r.via, scopes)
	if refusal, ok := errors.AsType[*transport.Error](err); ok && who.user == "" && credentials != authn.Anonymous && who.mayComeAgain(refusal.StatusCode) {
		// Root's login has ended, and the image may be public.
		through, err = transport.NewWithContext(ctx, repository.Registry, authn.Anonymous, r.via, scopes)
	}
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.known) >= mostKnown {
		clear(r.known)
	}
	r.known[who] = through
	return through, nil
}

// refuse answers as registries do.
func refuse(w http.ResponseWriter, status int, why string) {
	type one struct {
		Code    string `json:"code"`
		Message string `json:"message"`
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(map[string][]one{"errors": {{"DENIED", why}}}) // the caller may have gone
}
