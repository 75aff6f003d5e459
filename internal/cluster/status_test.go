package cluster

import (
	"testing"
	"time"
)

func TestVIPHolder(t *testing.T) {
	t.Parallel()
	says := func(name string, v VIPStatus, minute int) NodeReport {
		v.Since = time.Date(2026, 1, 1, 0, minute, 0, 0, time.UTC)
		return NodeReport{Name: name, Status: &NodeStatus{VIP: &v}}
	}
	active, impaired := VIPStatus{State: VIPActive}, VIPStatus{State: VIPActive, Impaired: true}
	silent, worker := NodeReport{Name: "silent", Address: "192.0.2.1"}, NodeReport{Name: "worker", Status: &NodeStatus{}}
	hears := says("backup", VIPStatus{State: VIPBackup, Holder: silent.Address}, 9)
	for name, tc := range map[string]struct {
		reports []NodeReport
		want    string
	}{
		"nobody":                       {[]NodeReport{silent, worker, says("backup", VIPStatus{State: VIPBackup}, 9)}, ""},
		"the last to take it":          {[]NodeReport{hears, says("late", active, 5), says("early", active, 1), silent}, "late"},
		"a backup is cut off":          {[]NodeReport{says("holder", active, 1), says("alone", impaired, 5)}, "holder"},
		"the same, seen first":         {[]NodeReport{says("alone", impaired, 5), says("holder", active, 1)}, "holder"},
		"no part has a quorum":         {[]NodeReport{says("early", impaired, 1), says("late", impaired, 5)}, "late"},
		"the holder's agent is silent": {[]NodeReport{silent, hears}, "silent"},
	} {
		if got, _ := VIPHolder(tc.reports); got != tc.want {
			t.Errorf("%s: it is at %q, want %q", name, got, tc.want)
		}
	}
}

func TestHeirsWithoutIPv6ComeLast(t *testing.T) {
	backup := &VIPStatus{State: VIPBackup}
	got := VIPHeirs([]NodeReport{{Name: "cp1", Status: &NodeStatus{VIP: backup, NoIPv6: true}}, {Name: "cp2", Status: &NodeStatus{VIP: backup}}}, "cp3")
	if len(got) != 2 || got[0].Name != "cp2" {
		t.Errorf("got %+v", got)
	}
}
