package design

import (
	"fmt"
	"strings"
	"testing"
)

// TestOutcomeIsNotFlattered: losses and warnings of designs that are weak.
func TestOutcomeIsNotFlattered(t *testing.T) {
	for _, test := range []struct{ answers, says, not string }{
		{"machines: 1", "a process: seconds", "under 1 s"},
		{"{zones: 'a,b,c', rtt: 300ms}", "a process: about 6s", "under 1 s"},
		{"{zones: 'a=2,b=2', voters: 3, survive: 0, compliance: external-etcd}", "zone a or b: when it is back", "another zone"},
		{"{voters: 3, survive: 0}", "pods-one-node: warning", "pods-one-node: info"},
	} {
		a := Unasked()
		if err := a.Read("answers", []byte(test.answers)); err != nil {
			t.Fatal(err)
		}
		d := designed(t, a)
		var told strings.Builder
		for _, r := range d.Recovery {
			fmt.Fprintf(&told, "%s: %s\n", r.Lost, r.API)
		}
		for _, f := range d.Findings {
			fmt.Fprintf(&told, "%s: %s\n", f.Code, f.Severity)
		}
		if got := told.String(); !strings.Contains(got, test.says) || strings.Contains(got, test.not) {
			t.Errorf("%s: want %q, and not %q, in\n%s", test.answers, test.says, test.not, got)
		}
	}
}
