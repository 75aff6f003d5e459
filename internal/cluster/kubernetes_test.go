package cluster

import (
	"testing"
	"time"
)

// TestTimersFollowTheGracePeriod: with each that is valid a node may miss four heartbeats, and nothing is slower than upstream's.
func TestTimersFollowTheGracePeriod(t *testing.T) {
	usual := DefaultNodeLifecycle()
	if lease, period := usual.Lease().String(), usual.MonitorPeriod().String(); lease != "40s" || period != "5s" {
		t.Errorf("by default the lease lasts %s and is looked at each %s; upstream has 40s and 5s", lease, period)
	}
	for grace := minGrace; grace <= maxGrace; grace += time.Second {
		l := NodeLifecycle{GracePeriod: Duration(grace)}
		switch {
		case time.Duration(l.Lease())%time.Second != 0, l.Heartbeat() < Duration(time.Second):
		case 5*l.Heartbeat() > l.GracePeriod, l.MonitorPeriod() > l.Heartbeat():
		case l.Lease() > usual.Lease(), l.MonitorPeriod() > usual.MonitorPeriod():
		default:
			continue
		}
		t.Fatalf("%v has a lease of %v, renewed each %v and looked at each %v", grace, l.Lease(), l.Heartbeat(), l.MonitorPeriod())
	}
}
