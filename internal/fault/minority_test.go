package fault

import (
	"strings"
	"testing"
)

func TestMinority(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name, members, want string
		faults              []Fault
	}{
		{"no cut", "a b c", "", []Fault{{Kind: Pause, Resolved: Target{Left: []string{"a"}}}}},
		{"a cable", "a b c", "a", []Fault{cut(t, "a", false)}},
		{"two cables", "a b c", "a b c", []Fault{cut(t, "a,b", false)}},
		{"the cable of the only one", "a", "", []Fault{cut(t, "a", false)}},
		{"a worker's cable", "a b c", "", []Fault{cut(t, "w", false)}},
		{"one way", "a b c", "c", []Fault{cut(t, "a,b|c", true)}},
		{"both see a third", "a b c", "", []Fault{cut(t, "a|b", false)}},
		{"cuts add up", "a b c", "a", []Fault{cut(t, "a|b", false), cut(t, "c|a", false)}},
		{"their port", "a b c", "a", []Fault{cut(t, "a", false, 80, 2380)}},
		{"another port", "a b c", "", []Fault{cut(t, "a", false, 6444)}},
		{"halves", "a b c d", "a b c d", []Fault{cut(t, "a,b|c,d", false)}},
	} {
		if got := strings.Join(Minority(test.faults, strings.Fields(test.members), 2380), " "); got != test.want {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
	}
}
