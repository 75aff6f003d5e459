package nftable

import (
	"net/netip"
	"strings"
	"testing"
)

// Nothing is sent where any of it cannot be read: the descriptor is none.
func TestCommitRefusesElements(t *testing.T) {
	for _, element := range []string{"", "80", "10.0.0.0/8", "10.0.0.1 . 65536", "10.0.0.1 : accept"} {
		x := Transaction{Table: Table{Inet, "t"}}
		x.AddElements("s", []string{"10.0.0.2", element})
		if err := x.Commit(-1); err == nil || !strings.Contains(err.Error(), "no address") {
			t.Errorf("%q: %v", element, err)
		}
	}
}

// Most changes of pods change no rules, and cost no word with the kernel.
func TestCommitOfNothing(t *testing.T) {
	x := Transaction{Table: Table{Inet, "t"}}
	x.AddElements("s", nil)
	if err := x.Commit(-1); err != nil {
		t.Error(err)
	}
}

func TestRangeOf(t *testing.T) {
	for prefix, want := range map[string]string{
		"0.0.0.0/0":   "0.0.0.0 255.255.255.255",
		"10.0.0.9/29": "10.0.0.8 10.0.0.15",
		"10.0.0.9/32": "10.0.0.9 10.0.0.9",
		"fe80::/10":   "fe80:: febf:ffff:ffff:ffff:ffff:ffff:ffff:ffff",
	} {
		if r := RangeOf(netip.MustParsePrefix(prefix)); r.First.String()+" "+r.Last.String() != want {
			t.Errorf("%s is %v, want %s", prefix, r, want)
		}
	}
}
