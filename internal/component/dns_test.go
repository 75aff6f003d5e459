package component

import (
	"slices"
	"strings"
	"testing"

	"kuorum/internal/cluster"
)

// TestNameservers: CoreDNS ends where it would ask itself or nobody, and the cluster has no DNS then.
func TestNameservers(t *testing.T) {
	spec, err := cluster.New("demo", 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	own, service := spec.Spec.DNS.Address, spec.DNSServiceIP().String()
	for name, tc := range map[string]struct{ file, want string }{
		"as usual":                  {"search example.org\nnameserver 192.0.2.1\nnameserver 2001:db8::1\n", "192.0.2.1 2001:db8::1"},
		"of a link":                 {"nameserver fe80::1%eth0\nnameserver 192.0.2.1\n", "192.0.2.1"},
		"no end of the last line":   {"\tnameserver  192.0.2.1 # the office", "192.0.2.1"},
		"nobody":                    {"search example.org\n", "127.0.0.1"},
		"nothing":                   {"", "127.0.0.1"},
		"the cluster's DNS":         {"nameserver " + own + "\nnameserver " + service + "\nnameserver 192.0.2.1\n", "192.0.2.1"},
		"the cluster's DNS only":    {"nameserver " + own + "\n", "127.0.0.1"},
		"comments and other errors": {"#nameserver 192.0.2.9\nnameserver\nnameserver dns.example.org\nnameserver 192.0.2.1\n", "192.0.2.1"},
		"more than the C library's": {"nameserver 192.0.2.1\nnameserver 192.0.2.2\nnameserver 192.0.2.3\nnameserver 192.0.2.4\n", "192.0.2.1 192.0.2.2 192.0.2.3"},
	} {
		if got := strings.Join(Nameservers(spec, []byte(tc.file)), " "); got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

// TestCoreDNSFollowsNameservers: it is not restarted for them, which would be a second without names.
func TestCoreDNSFollowsNameservers(t *testing.T) {
	before := testMachine(t, "cp1")
	after := before
	after.Nameservers = []string{"192.0.2.1", "192.0.2.2"}
	text := string(OwnCorefile(after).Data)
	if !strings.Contains(text, "\n    forward . 192.0.2.1 192.0.2.2 {\n") {
		t.Errorf("it asks others:\n%s", text)
	}
	if !slices.EqualFunc(For(before), For(after), func(a, b Component) bool { return a.Digest() == b.Digest() }) {
		t.Error("a component is restarted")
	}
	after.Spec.Spec.DNS.Upstream = []string{"192.0.2.3"}
	if text := string(OwnCorefile(after).Data); !strings.Contains(text, "\n    forward . 192.0.2.3 {\n") {
		t.Errorf("cluster.yaml does not count:\n%s", text)
	}
}
