package vrrp

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// TestNothingIsAnnouncedOnceItIsToGo: an announcement that has waited for a busy kernel would come after those of the next
// holder, and lead the neighbours back.
func TestNothingIsAnnouncedOnceItIsToGo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &hand{start: time.Now(), slow: 5 * time.Second}
		s := newShared(h)
		var all sync.WaitGroup
		for _, do := range []func() error{s.Take, func() error { return s.again(Holder.Announce) }, s.GiveUp} {
			all.Go(func() {
				if err := do(); err != nil {
					t.Error(err)
				}
			})
			synctest.Wait()
		}
		all.Wait()
		if h.has() || len(h.announced) > 0 {
			t.Errorf("it has the address: %v; it has announced it after %v", h.has(), h.announced)
		}
	})
}
