package fault

import (
	"errors"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/cluster"
)

// TestMachineIsOffForATime: what has become of a power cut of 10 s, after 15 s and after a minute.
func TestMachineIsOffForATime(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		meanwhile          func(*testing.T, *Keeper, *fakeLab)
		first, later, ends string
	}{
		"its time is over":    {func(*testing.T, *Keeper, *fakeLab) {}, "on cp1", "", "f1 timer"},
		"somebody starts it":  {func(_ *testing.T, _ *Keeper, l *fakeLab) { l.startAnew() }, "", "", "f1 machine on"},
		"the lab stops":       {func(t *testing.T, k *Keeper, _ *fakeLab) { _ = k.Close(t.Context()) }, "", "", "f1 lab stopped"},
		"it cannot start yet": {func(_ *testing.T, _ *Keeper, l *fakeLab) { l.setFail(errors.New("it shuts down")) }, "", "on cp1", "f1 timer"},
		"another lasts longer": {func(t *testing.T, k *Keeper, _ *fakeLab) {
			mustMake(t, k, Order{Kind: Kill, Target: "cp1", For: cluster.Duration(30 * time.Second)})
		}, "off cp1", "on cp1", "f1 machine off, f2 timer"},
		"another is for good": {func(t *testing.T, k *Keeper, _ *fakeLab) {
			mustMake(t, k, Order{Kind: Kill, Target: "cp1"})
		}, "off cp1", "", "f1 machine off, f2 once"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				k, l := newKeeper(t, filepath.Join(t.TempDir(), "faults"))
				go k.Run(t.Context())
				mustMake(t, k, Order{Kind: Kill, Target: "cp1", For: cluster.Duration(10 * time.Second)})
				k.MachineOff("cp1", time.Now())
				l.took()
				tt.meanwhile(t, k, l)
				<-time.After(15 * time.Second)
				first := l.took()
				l.setFail(nil)
				<-time.After(45 * time.Second)
				if later := l.took(); first != tt.first || later != tt.later || ends(k) != tt.ends {
					t.Errorf("it did %q, then %q, and has %q", first, later, ends(k))
				}
			})
		})
	}
}
