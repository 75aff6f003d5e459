package main

import (
	"path/filepath"
	"testing"

	"github.com/flannel-io/flannel/pkg/subnet"
)

// TestEarlierLease reads the file as upstream writes it.
func TestEarlierLease(t *testing.T) {
	p := peersOf(t, vxlanType)
	d := &daemon{options: options{subnetFile: filepath.Join(t.TempDir(), "subnet.env")}, network: p.network}
	want, before := p.own.lease, *p.network
	for _, before.EnableIPv6 = range []bool{false, true} {
		if got := d.earlierLease(); got != nil {
			t.Errorf("without a file, or without IPv6 in it: %v", got)
		}
		if err := subnet.WriteSubnetFile(d.subnetFile, &before, true, want.Subnet, want.IPv6Subnet, 1450); err != nil {
			t.Fatal(err)
		}
	}
	if got := d.earlierLease(); got == nil || got.Subnet.String() != "10.244.1.0/24" || got.IPv6Subnet.String() != "fd00:0:0:1::/64" {
		t.Errorf("got %v", got)
	}
}
