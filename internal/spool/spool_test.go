package spool

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// disk hangs until back is closed.
type disk struct {
	back chan struct{}
	has  strings.Builder
}

func (d *disk) Write(line []byte) (int, error) {
	<-d.back
	return d.has.Write(line)
}

func TestNobodyWaitsForTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &disk{back: make(chan struct{})}
		w := New(d)
		var want strings.Builder
		for i := range 1 + room + 5 { // one is on its way
			fmt.Fprintln(w, i)
			synctest.Wait()
			if i <= room {
				fmt.Fprintln(&want, i)
			}
		}
		time.AfterFunc(closeWait/2, func() { close(d.back) })
		w.Close()
		if rest, ok := strings.CutPrefix(d.has.String(), want.String()); !ok || !strings.HasPrefix(rest, "5 lines are missing") {
			t.Errorf("the log is\n%s", &d.has)
		}
	})
}

func TestCloseGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &disk{back: make(chan struct{})}
		defer close(d.back)
		w, began := New(d), time.Now()
		fmt.Fprintln(w, "last words")
		if w.Close(); time.Since(began) != closeWait {
			t.Errorf("it has waited for %v", time.Since(began))
		}
	})
}
