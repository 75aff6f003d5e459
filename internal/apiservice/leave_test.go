package apiservice

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestLeave: a server that stops is off the list first, and stays off it while its API
// server runs longer than its agent.
func TestLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTown(t, 3, "+++", upstreams(ats("1 2 3")...))
		defer w.run("cp1", "cp2")()
		stop := w.run("cp3")
		w.after(time.Second, "1 2 3")
		begin := time.Now()
		if err := w.keepers["cp3"].Leave(t.Context()); err != nil || time.Since(begin) > 100*time.Millisecond {
			t.Errorf("after %v: %v", time.Since(begin), err)
		}
		w.after(0, "1 2")
		w.after(5*time.Second, "1 2")
		w.change(func() { w.silent["cp3"] = true })
		stop()
		w.after(time.Minute, "1 2")
		w.change(func() { w.silent["cp3"] = false })
		w.see("cp1", "++-")
		w.see("cp2", "++-")
		defer w.run("cp3")() // it starts again
		w.after(time.Second, "1 2")
		w.see("cp1", "+++")
		w.see("cp2", "+++")
		w.after(time.Second, "1 2 3")
	})
}

// TestLeaveLooksAgain: others may have put the server on the list since it looked last.
func TestLeaveLooksAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTown(t, 3, "++-", upstreams(ats("1 2")...))
		defer w.run("cp3")()
		w.after(time.Second, "1 2")
		w.see("cp1", "+++")
		w.see("cp2", "+++")
		w.api.set(func() {
			others := upstreams(ats("1 2 3")...)
			w.api.slice, w.api.endpoints = others.slice, others.endpoints
		})
		if err := w.keepers["cp3"].Leave(t.Context()); err != nil {
			t.Error(err)
		}
		w.after(0, "1 2")
	})
}

// TestLeaveTellsTheList, also where another server was quicker to write it.
func TestLeaveTellsTheList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTown(t, 3, "+++", upstreams(ats("1 2 3")...))
		defer w.run("cp3")()
		w.after(time.Second, "1 2 3")
		w.api.set(func() {
			others := upstreams(ats("1 2")...)
			w.api.slice, w.api.endpoints = others.slice, others.endpoints
		})
		if err := w.keepers["cp3"].Leave(t.Context()); err != nil {
			t.Error(err)
		}
		if want := fmt.Sprintf("leads to these\" addresses=\"%s\"", ats("1 2")); !strings.Contains(w.log.String(), want) {
			t.Errorf("the log lacks %s:\n%s", want, w.log.String())
		}
	})
}

// TestLeaveWhereItMakesNoDifference takes no time, and one that cannot write is not
// waited for any longer than its caller wants.
func TestLeaveWhereItMakesNoDifference(t *testing.T) {
	leave := func(t *testing.T, w *town, name string) (time.Duration, error) {
		t.Helper()
		limited, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		begin := time.Now()
		err := w.keepers[name].Leave(limited)
		return time.Since(begin), err
	}
	for name, tc := range map[string]struct {
		servers int
		marks   string
		change  func(w *town)
		took    time.Duration
		leads   string
	}{
		"the only server":    {1, "+", nil, 0, "1"},
		"no API server":      {1, "-", nil, 0, "1"},
		"the others are ill": {3, "+--", nil, 0, "1"},
		"the API is away":    {3, "+++", func(w *town) { w.api.down = errors.New("away") }, 3 * time.Second, "1"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newTown(t, tc.servers, tc.marks, upstreams(ats("1")...))
				if tc.change != nil {
					tc.change(w)
				}
				defer w.run("cp1")()
				took, err := leave(t, w, "cp1")
				if took != tc.took || (err == nil) != (tc.took == 0) {
					t.Errorf("after %v: %v", took, err)
				}
				w.after(0, tc.leads)
			})
		})
	}
	synctest.Test(t, func(t *testing.T) {
		w := newTown(t, 1, "+", upstreams(ats("1")...))
		k := w.keepers["cp1"]
		if took, err := leave(t, w, "cp1"); took != 0 || err != nil {
			t.Errorf("where none runs: %v after %v", err, took)
		}
		if v, err := k.View(t.Context()); err != nil || !v.Leaving {
			t.Errorf("it says %+v, %v", v, err)
		}
	})
}
