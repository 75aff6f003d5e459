package main

import (
	"context"
	"net"
	"os"
	"strings"
	"time"

	"github.com/flannel-io/flannel/pkg/ip"
	"github.com/flannel-io/flannel/pkg/lease"
	"github.com/flannel-io/flannel/pkg/trafficmngr/nftables"
	"k8s.io/klog/v2"
)

// keepRules writes the rules again and again until ctx ends. It needs no API server.
func (d *daemon) keepRules(ctx context.Context) {
	tick := time.NewTicker(keepEvery)
	defer tick.Stop()
	for {
		if err := d.writeRules(ctx); err != nil {
			klog.Errorf("cannot write the nftables rules again: %v", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-d.rewrite:
		case <-tick.C:
		}
	}
}

// earlierLease has the subnets that an earlier run has given to this machine's pods; nil: there was none, or not of all families.
func (d *daemon) earlierLease() *lease.Lease {
	text, err := os.ReadFile(d.subnetFile)
	if err != nil {
		return nil
	}
	l := &lease.Lease{}
	for line := range strings.FieldsSeq(string(text)) {
		name, value, _ := strings.Cut(line, "=")
		switch _, pods, err := net.ParseCIDR(value); {
		case err != nil:
		case name == "FLANNEL_SUBNET" && len(pods.IP) == net.IPv4len:
			l.EnableIPv4, l.Subnet = true, ip.FromIPNet(pods)
		case name == "FLANNEL_IPV6_SUBNET":
			l.EnableIPv6, l.IPv6Subnet = true, ip.FromIP6Net(pods)
		}
	}
	if !l.EnableIPv4 || d.network.EnableIPv6 && !l.EnableIPv6 {
		return nil
	}
	return l
}

// writeRules replaces flannel's own nftables tables in one transaction each;
// connections do not notice.
func (d *daemon) writeRules(ctx context.Context) error {
	d.writing.Lock()
	defer d.writing.Unlock()
	l := d.lease.Load()
	if l == nil {
		return nil
	}
	rules := &nftables.NFTablesManager{}
	if err := rules.Init(ctx); err != nil {
		return err
	}
	rules.SetupAndEnsureForwardRules(ctx, d.network.Network, d.network.IPv6Network, 0)
	if !d.masquerade {
		return nil
	}
	// The previous networks are only asked for by the iptables manager.
	return rules.SetupAndEnsureMasqRules(ctx,
		d.network.Network, ip.IP4Net{}, ip.IP4Net{},
		d.network.IPv6Network, ip.IP6Net{}, ip.IP6Net{},
		l, 0, false)
}
