package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flannel-io/flannel/pkg/subnet"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// networkOf has both families.
func networkOf(t testing.TB, backend string) *subnet.Config {
	t.Helper()
	network, err := subnet.ParseConfig(`{"Network": "10.244.0.0/16", "EnableIPv6": true, "IPv6Network": "fd00::/56", "Backend": {"Type": "` + backend + `"}}`)
	if err != nil {
		t.Fatal(err)
	}
	return network
}

// dataOf does for any backend.
func dataOf(n byte) string {
	return fmt.Sprintf(`{"VNI":1,"VtepMAC":"0a:00:00:00:00:%02x","PublicKey":%q,"Port":51820}`, n, wgtypes.Key{n})
}

// nodeOf is the nth Node that was made. changes are NAME=VALUE, of an annotation or of "pods".
func nodeOf(backend string, n byte, changes ...string) *v1.Node {
	name := fmt.Sprint("n", n)
	node := &v1.Node{ObjectMeta: metav1.ObjectMeta{Name: name, UID: types.UID(name), CreationTimestamp: metav1.Unix(int64(n), 0)}}
	for _, change := range append([]string{
		"kube-subnet-manager=true", "backend-type=" + backend, "backend-data=" + dataOf(n), "backend-v6-data=" + dataOf(n),
		fmt.Sprint("public-ip=192.0.2.", n), fmt.Sprint("public-ipv6=2001:db8::", n), fmt.Sprintf("pods=10.244.%d.0/24 fd00:0:0:%[1]d::/64", n),
	}, changes...) {
		name, value, _ := strings.Cut(change, "=")
		metav1.SetMetaDataAnnotation(&node.ObjectMeta, annotations+"/"+name, value)
	}
	node.Spec.PodCIDRs = strings.Fields(annotation(node, "pods"))
	return node
}

func TestBadLeases(t *testing.T) {
	for _, test := range []struct{ backend, change, says string }{
		{vxlanType, "backend-type=host-gw", "its backend is"},
		{vxlanType, "public-ip=2001:db8::1", "public-ip,"}, // upstream panics
		{vxlanType, "public-ip=x", "public-ip,"},
		{vxlanType, "public-ip=224.0.0.1", "public-ip,"},
		{vxlanType, "public-ipv6=::ffff:192.0.2.1", "public-ipv6"},
		{vxlanType, "backend-data=x", "hardware address"},
		{vxlanType, `backend-data={"VtepMAC":"01:00:5e:00:00:01"}`, "hardware address"},
		{vxlanType, `backend-data={"VtepMAC":"02:00:00:00:00:00:00:01"}`, "hardware address"},
		{vxlanType, `backend-v6-data={"VtepMAC":"00:00:00:00:00:00"}`, "hardware address"},
		{wireguardType, `backend-data={"PublicKey":"x"}`, "no key"},
		{"host-gw", "pods=192.0.2.0/29 fd00:0:0:1::/64", "a part of 10.244.0.0/16"},
		{"host-gw", "pods=10.244.0.0/14 fd00:0:0:1::/64", "a part of 10.244.0.0/16"},
		{"host-gw", "pods=10.244.1.0/24 2001:db8::/120", "a part of fd00::/56"},
		{"host-gw", "pods=", "a part of"},
	} {
		_, err := leaseOf(nodeOf(test.backend, 1, test.change), networkOf(t, test.backend))
		if err == nil || !strings.Contains(err.Error(), test.says) {
			t.Errorf("%s with %s: got %v, want %q", test.backend, test.change, err, test.says)
		}
	}
}

// FuzzLease: whatever is taken lies in the pods' range, and can be compared and printed by upstream's code.
func FuzzLease(f *testing.F) {
	for _, seed := range []string{"public-ip=::1", "public-ipv6=", "public-ipv6=2001:db8::1%eth0", "backend-data=" + dataOf(2), "pods=::ffff:10.244.1.0/120 fd00::/64"} {
		f.Add(seed)
	}
	network := networkOf(f, vxlanType)
	f.Fuzz(func(t *testing.T, change string) {
		l, err := leaseOf(nodeOf(vxlanType, 1, change), network)
		if err != nil {
			return
		}
		if told := l.Attrs.String(); clash(l, l) == "" || !network.Network.ContainsCIDR(&l.Subnet) || !network.IPv6Network.ContainsCIDR(&l.IPv6Subnet) {
			t.Errorf("%s and %s are taken, with %s", l.Subnet, l.IPv6Subnet, told)
		}
	})
}
