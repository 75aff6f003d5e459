package shutdown

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"kuorum/internal/pause"
)

// maxHookAnswer is how many bytes of an answer kubelet waits for.
const maxHookAnswer = 10 << 10

// handler is a LifecycleHandler (v1). kubelet does nothing for its tcpSocket either.
type handler struct {
	Exec    *struct{ Command []string }
	HTTPGet *httpGet
	Sleep   *struct{ Seconds int64 }
}

type httpGet struct {
	Scheme, Host, Path string
	Port               any // a number, or the name of one of the container's
	HTTPHeaders        []struct{ Name, Value string }
}

// preStop runs a container's hook until ctx ends, if it has one and any time for it.
func (n Node) preStop(ctx context.Context, c container) error {
	text, has := c.Annotations["io.kubernetes.container.preStopHandler"]
	if !has || ctx.Err() != nil {
		return nil
	}
	var h handler
	if err := json.Unmarshal([]byte(text), &h); err != nil {
		return err
	}
	switch {
	case h.Exec != nil:
		return n.Runtime.Exec(ctx, c.ID, h.Exec.Command)
	case h.HTTPGet != nil:
		return n.get(ctx, c, *h.HTTPGet)
	case h.Sleep != nil:
		pause.For(ctx, time.Duration(h.Sleep.Seconds)*time.Second)
	}
	return nil
}

// get takes any answer and any certificate, as kubelet does. It asks no proxy, and follows no redirect: that would have the node ask what a pod may not.
func (n Node) get(ctx context.Context, c container, g httpGet) error {
	target, err := n.target(ctx, c, g)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, target.String(), nil)
	if err != nil {
		return err
	}
	for _, h := range g.HTTPHeaders {
		req.Header.Add(h.Name, h.Value)
	}
	req.Host = req.Header.Get("Host")
	once := http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	resp, err := once.RoundTrip(req)
	if plain, ok := errors.AsType[tls.RecordHeaderError](err); ok && string(plain.RecordHeader[:]) == "HTTP/" { // kubelet forgives that, too
		req = req.Clone(ctx)
		req.URL.Scheme = "http"
		req.Header.Del("Authorization")
		resp, err = once.RoundTrip(req)
	}
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, io.LimitReader(resp.Body, maxHookAnswer))
	return err
}

// target is what g asks for. Its path may have a query, and says nothing of the host.
func (n Node) target(ctx context.Context, c container, g httpGet) (*url.URL, error) {
	port, err := c.port(g.Port)
	if err != nil {
		return nil, err
	}
	own, err := n.Runtime.Sandbox(ctx, c.Sandbox)
	if err != nil {
		return nil, err
	}
	path, err := url.Parse(g.Path)
	if err != nil {
		path = &url.URL{Path: g.Path}
	}
	return &url.URL{
		Scheme: strings.ToLower(cmp.Or(g.Scheme, "http")), Host: net.JoinHostPort(cmp.Or(g.Host, own.Address, n.Address), strconv.Itoa(port)),
		Path: path.Path, RawPath: path.RawPath, RawQuery: path.RawQuery,
	}, nil
}

func (c container) port(which any) (int, error) {
	if number, ok := which.(float64); ok {
		return int(number), nil
	}
	var ports []struct {
		Name          string
		ContainerPort int
	}
	_ = json.Unmarshal([]byte(c.Annotations["io.kubernetes.container.ports"]), &ports) // a container without any has no note
	for _, p := range ports {
		if p.Name == which {
			return p.ContainerPort, nil
		}
	}
	return 0, fmt.Errorf("the container has no port %v", which)
}
