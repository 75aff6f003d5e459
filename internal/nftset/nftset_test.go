package nftset

import (
	"strings"
	"testing"
)

// Nothing is sent where any of it cannot be read: the descriptor is none.
func TestApplyRefuses(t *testing.T) {
	for _, tt := range []struct{ table, element, want string }{
		{"filter", "10.0.0.1", "is not the family"},
		{"inet", "10.0.0.1", "is not the family"},
		{"inet t", "", "no address"},
		{"inet t", "80", "no address"},
		{"inet t", "10.0.0.0/8", "no address"},
		{"inet t", "10.0.0.1 . 65536", "no address"},
		{"inet t", "10.0.0.1 : accept", "no address"},
	} {
		err := Apply(-1, tt.table, []Change{{Set: "s", Come: []string{"10.0.0.2", tt.element}}})
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%q in %q: %v, want %q", tt.element, tt.table, err, tt.want)
		}
	}
}
