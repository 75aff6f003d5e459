package main

import (
	"context"
	"errors"

	"github.com/coredns/caddy"
	"github.com/coredns/coredns/core/dnsserver"
	"github.com/coredns/coredns/plugin"
	"github.com/miekg/dns"
)

const (
	depthName = "depth"
	// maxDepth is how many aliases CoreDNS follows by asking itself, as its plugin file does.
	maxDepth = 8
)

// depth ends a circle of aliases. Plugins follow a CNAME by calling their own server, and upstream sets no bound to
// that: one query takes a processor, and ever more memory, for as long as the process lives.
type depth struct{ next plugin.Handler }

type depthKey struct{}

func setupDepth(c *caddy.Controller) error {
	dnsserver.GetConfig(c).AddPlugin(func(next plugin.Handler) plugin.Handler { return depth{next} })
	return nil
}

// Name implements plugin.Handler.
func (depth) Name() string { return depthName }

// ServeDNS implements plugin.Handler.
func (d depth) ServeDNS(ctx context.Context, w dns.ResponseWriter, query *dns.Msg) (int, error) {
	followed, _ := ctx.Value(depthKey{}).(int)
	if followed > maxDepth {
		return dns.RcodeServerFailure, plugin.Error(depthName, errors.New("aliases lead in a circle, or are too many"))
	}
	return plugin.NextOrFailure(depthName, d.next, context.WithValue(ctx, depthKey{}, followed+1), w, query)
}
