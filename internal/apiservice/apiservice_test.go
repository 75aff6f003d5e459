package apiservice

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"

	"kuorum/internal/cluster"
	"kuorum/internal/endpoint"
)

// TestFirstList: as soon as the API servers of a new cluster are well there are the
// objects that upstream would have made.
func TestFirstList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTown(t, 3, "---", &store{})
		defer w.run("cp1", "cp2", "cp3")()
		w.after(time.Minute, "")
		if gets, _ := w.api.done(); gets > 0 || w.log.String() != "" {
			t.Errorf("while no API server is well one was asked %d times, and the log has %s", gets, &w.log)
		}
		for _, name := range []string{"cp1", "cp2", "cp3"} {
			w.see(name, "+-?")
		}
		w.after(300*time.Millisecond, "1")
		for _, name := range []string{"cp1", "cp2", "cp3"} {
			w.see(name, "+++")
		}
		w.after(300*time.Millisecond, "1 2 3")
		want := upstreams(ats("1 2 3")...)
		clean := func(s *store) {
			s.slice.ResourceVersion, s.endpoints.ResourceVersion, s.slice.Generation = "", "", 0
		}
		clean(want)
		clean(w.api)
		if diff := cmp.Diff(want.slice, w.api.slice); diff != "" {
			t.Errorf("EndpointSlice (-want +got):\n%s", diff)
		}
		if diff := cmp.Diff(want.endpoints, w.api.endpoints); diff != "" {
			t.Errorf("Endpoints (-want +got):\n%s", diff)
		}
		if n := strings.Count(w.log.String(), "leads to other API servers"); n != 2 {
			t.Errorf("two changes are told %d times: %s", n, &w.log)
		}
	})
}

// TestIdle: upstream's own list is left as it is, nobody asks anybody but the API,
// and that now and then.
func TestIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTown(t, 3, "+++", upstreams(ats("1 2 3")...))
		defer w.run("cp1", "cp2", "cp3")()
		w.after(time.Second, "1 2 3")
		before, _ := w.api.done()
		asked := w.asked()
		w.after(10*regularly, "1 2 3")
		if gets, writes := w.api.done(); writes > 0 || gets-before > 3*2*11 || gets-before < 3*2*9 || w.asked() > asked {
			t.Errorf("%d writes, %d gets, %d questions", writes, gets-before, w.asked()-asked)
		}
	})
}

// TestWrongListIsPutRight: what somebody has changed by hand, or another version wrote.
func TestWrongListIsPutRight(t *testing.T) {
	for name, spoil := range map[string]func(s *store){
		"another address":  func(s *store) { s.slice.Endpoints[0].Addresses[0] = "10.9.9.9" },
		"another port":     func(s *store) { *s.slice.Ports[0].Port = 443 },
		"not ready":        func(s *store) { *s.slice.Endpoints[1].Conditions.Ready = false },
		"no label":         func(s *store) { s.slice.Labels = nil },
		"no slice":         func(s *store) { s.slice = nil },
		"no endpoints":     func(s *store) { s.endpoints = nil },
		"nothing":          func(s *store) { s.slice, s.endpoints = nil, nil },
		"empty endpoints":  func(s *store) { s.endpoints.Subsets = nil },
		"mirrored":         func(s *store) { s.endpoints.Labels = nil },
		"another protocol": func(s *store) { s.endpoints.Subsets[0].Ports[0].Protocol = corev1.ProtocolUDP },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newTown(t, 3, "+++", upstreams(ats("1 2 3")...))
				w.api.slice.Annotations = map[string]string{"somebody": "else"}
				defer w.run("cp1", "cp2", "cp3")()
				w.api.set(func() { spoil(w.api) })
				w.after(regularly+time.Second, "1 2 3")
				good := upstreams(ats("1 2 3")...)
				if diff := cmp.Diff(good.slice.Endpoints, w.api.slice.Endpoints) + cmp.Diff(good.slice.Ports, w.api.slice.Ports) +
					cmp.Diff(good.slice.Labels, w.api.slice.Labels) + cmp.Diff(good.endpoints.Subsets, w.api.endpoints.Subsets) +
					cmp.Diff(good.endpoints.Labels, w.api.endpoints.Labels); diff != "" {
					t.Errorf("(-want +got):\n%s", diff)
				}
				if n := len(w.api.writes); n < 1 || n > 2 {
					t.Errorf("written: %q", w.api.writes)
				}
				if strings.HasPrefix(w.api.writes[0], "update") && w.api.slice.Annotations["somebody"] != "else" {
					t.Error("what somebody else had noted is lost")
				}
			})
		})
	}
}

// TestDeadServerLeaves: one that has lost its power, so that its agent is silent, is off
// the list as soon as the others' balancers have seen it, one after the other; and it
// comes back.
func TestDeadServerLeaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTown(t, 3, "+++", upstreams(ats("1 2 3")...))
		defer w.run("cp1", "cp2", "cp3")()
		w.after(time.Second, "1 2 3")
		w.change(func() { w.silent["cp3"] = true })
		w.see("cp3", "---")
		w.see("cp1", "++-")
		w.after(400*time.Millisecond, "1 2 3")
		w.see("cp2", "++-")
		w.after(time.Millisecond, "1 2")
		w.after(time.Minute, "1 2")
		w.change(func() { w.silent["cp3"] = false })
		for _, name := range []string{"cp1", "cp2", "cp3"} {
			w.see(name, "+++")
		}
		w.after(time.Second, "1 2 3")
		if n := len(w.api.writes); n != 4 {
			t.Errorf("written: %q", w.api.writes)
		}
		if n := strings.Count(w.log.String(), "\n"); n != 2 {
			t.Errorf("two changes, and the log has\n%s", &w.log)
		}
	})
}

// TestOneWay: one server alone does not reach another. That stays, and who sees it
// otherwise asks ever less often.
func TestOneWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTown(t, 3, "+++", upstreams(ats("1 2 3")...))
		defer w.run("cp1", "cp2", "cp3")()
		w.see("cp1", "++-")
		w.after(10*time.Minute, "1 2 3")
		if _, writes := w.api.done(); writes > 0 || w.asked() > 2*(60+10) || w.asked() < 2*50 || w.log.String() != "" {
			t.Errorf("%d writes, %d questions, log %s", writes, w.asked(), &w.log)
		}
		w.see("cp2", "++-") // the second is not kept waiting
		w.after(time.Millisecond, "1 2")
	})
}

// TestNewsIsNotKeptWaiting by what has been tried in vain before.
func TestNewsIsNotKeptWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTown(t, 3, "+++", upstreams(ats("1 2 3")...))
		defer w.run("cp1")()
		w.see("cp1", "++-")
		w.after(time.Minute, "1 2 3")
		w.see("cp2", "+-+") // its agent does nothing about it
		w.see("cp1", "+--")
		w.after(time.Millisecond, "1 3")
	})
}

// TestOthersAreQuicker: what was changed since it was read is read and judged again.
func TestOthersAreQuicker(t *testing.T) {
	for name, tc := range map[string]struct {
		other  func(s *store)
		writes int
	}{
		"with the same list": {func(s *store) {
			same := upstreams(ats("1 2")...)
			s.slice, s.endpoints = same.slice, same.endpoints
			s.slice.ResourceVersion, s.endpoints.ResourceVersion = "20", "21"
		}, 0},
		"with something else": {func(s *store) { s.slice.ResourceVersion, s.slice.Labels["more"] = "20", "yes" }, 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newTown(t, 3, "+++", upstreams(ats("1 2 3")...))
				defer w.run("cp1", "cp2", "cp3")()
				w.api.set(func() { w.api.onWrite = []func(){func() { tc.other(w.api) }} })
				for _, name := range []string{"cp1", "cp2", "cp3"} {
					w.see(name, "++-")
				}
				w.after(time.Second, "1 2")
				if len(w.api.writes) != tc.writes || strings.Contains(w.log.String(), "cannot") {
					t.Errorf("written %q, log %s", w.api.writes, &w.log)
				}
				if tc.writes > 0 && w.api.slice.Labels["more"] != "yes" {
					t.Error("somebody's label is lost")
				}
			})
		})
	}
}

// TestEveryRaceIsLost: to a stranger, and then to another server for each of the two
// objects. The list is right by then, so nothing has failed.
func TestEveryRaceIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTown(t, 1, "+", upstreams(ats("9")...))
		right := upstreams(ats("1")...)
		right.slice.ResourceVersion, right.endpoints.ResourceVersion = "21", "22"
		w.api.onWrite = []func(){
			func() { w.api.slice.ResourceVersion = "20" },
			func() { w.api.slice = right.slice },
			func() { w.api.endpoints = right.endpoints },
		}
		defer w.run("cp1")()
		w.after(time.Second, "1")
		if len(w.api.onWrite) > 0 || len(w.api.writes) > 0 || w.log.String() != "" {
			t.Errorf("%d races were not run; written %q, log %s", len(w.api.onWrite), w.api.writes, &w.log)
		}
	})
}

// TestFailureIsToldOnce, also by one that gets no answer, and what is to be done is done
// when it works again.
func TestFailureIsToldOnce(t *testing.T) {
	for name, tc := range map[string]struct {
		fail  func(s *store, fails bool)
		until time.Duration // it is done when it works again
	}{
		"refused": {func(s *store, fails bool) {
			s.down = nil
			if fails {
				s.down = errors.New("no leader")
			}
		}, failing},
		"no answer": {func(s *store, fails bool) { s.hangs = fails }, maxPatience + failing + time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newTown(t, 1, "+", upstreams(ats("9")...))
				w.api.set(func() { tc.fail(w.api, true) })
				defer w.run("cp1")()
				for n := range 2 {
					w.after(time.Minute, "9")
					if told := strings.Count(w.log.String(), "will try again"); told != n+1 {
						t.Errorf("told %d times:\n%s", told, &w.log)
					}
					w.api.set(func() { tc.fail(w.api, false) })
					w.after(tc.until, "1")
					w.api.set(func() {
						version := w.api.version
						old := upstreams(ats("9")...)
						w.api.slice, w.api.endpoints = old.slice, old.endpoints
						w.api.slice.ResourceVersion, w.api.endpoints.ResourceVersion = fmt.Sprint(version+1), fmt.Sprint(version+2)
						w.api.version += 2
						tc.fail(w.api, true)
					})
				}
			})
		})
	}
}

// TestServersChange: a removed one leaves at once, though its API server is well, and
// one that joins is added.
func TestServersChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTown(t, 3, "+++", upstreams(ats("1 2 3")...))
		defer w.run("cp1", "cp2", "cp3")()
		w.after(time.Second, "1 2 3")
		w.change(func() { w.servers = w.servers[:2] })
		w.after(attentive, "1 2")
		w.change(func() { w.servers = nodes(3) })
		w.after(attentive, "1 2 3")
		w.change(func() { w.servers[2].Address = at(33) }) // it has moved, and nobody has seen it there yet
		w.after(attentive, "1 2")
	})
}

// TestFewServersWaitLonger: where etcd is on other machines one server alone may still
// write. It takes those that are gone off the list when nobody has objected for a while.
func TestFewServersWaitLonger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTown(t, 3, "+++", upstreams(ats("1 2 3")...))
		defer w.run("cp1", "cp2", "cp3")()
		w.after(time.Second, "1 2 3")
		w.change(func() { w.silent["cp2"], w.silent["cp3"] = true, true })
		w.see("cp2", "---")
		w.see("cp3", "---")
		w.see("cp1", "+--")
		w.after(lonely, "1 2 3")
		w.after(2*lonely, "1")
	})
	synctest.Test(t, func(t *testing.T) { // cp3 is cut off, and the others write meanwhile
		w := newTown(t, 3, "--+", upstreams(ats("1 2 3")...))
		w.change(func() { w.silent["cp1"], w.silent["cp2"] = true, true })
		defer w.run("cp3")()
		w.after(lonely-time.Second, "1 2 3")
		w.api.set(func() {
			others := upstreams(ats("1 2")...)
			w.api.slice, w.api.endpoints = others.slice, others.endpoints
		})
		w.after(abandoned+time.Second, "1 2")
		w.after(regularly, "3")
	})
	synctest.Test(t, func(t *testing.T) { // what was over before it counted does not count the next time
		w := newTown(t, 3, "+++", upstreams(ats("1 2 3")...))
		defer w.run("cp1", "cp2", "cp3")()
		away := func(away bool, marks ...string) {
			w.change(func() { w.silent["cp2"], w.silent["cp3"] = away, away })
			for i, server := range []string{"cp1", "cp2", "cp3"} {
				w.see(server, marks[i])
			}
		}
		away(true, "+--", "---", "---")
		w.after(lonely-2*time.Second, "1 2 3")
		away(false, "+++", "+++", "+++")
		w.after(time.Hour, "1 2 3")
		away(true, "+--", "---", "---")
		w.after(lonely-2*time.Second, "1 2 3")
		w.after(2*lonely, "1")
	})
	synctest.Test(t, func(t *testing.T) { // cp1 is started alone, and was off the list
		w := newTown(t, 3, "+--", upstreams(ats("2 3")...))
		w.change(func() { w.silent["cp2"], w.silent["cp3"] = true, true })
		defer w.run("cp1")()
		w.after(abandoned-time.Second, "2 3")
		w.after(regularly+3*time.Second, "1")
	})
}

// TestSilentBalancer: who cannot ask its own balancer says nothing, and follows it again
// when that is back.
func TestSilentBalancer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		states := make(chan endpoint.States)
		k := New(Config{
			Self: "cp1", API: upstreams(), Log: slog.New(slog.DiscardHandler),
			Balancer: func(ctx context.Context, since uint64) (endpoint.States, error) {
				if since == 0 {
					select {
					case s := <-states:
						return s, nil
					case <-ctx.Done():
					}
				}
				return endpoint.States{}, errors.New("away")
			},
		})
		begin := time.Now()
		if v, err := k.View(t.Context()); err == nil || time.Since(begin) != askPatience {
			t.Errorf("%v, %v after %v", v, err, time.Since(begin))
		}
		ctx, cancel := context.WithCancel(t.Context())
		news, ended := make(chan map[string]bool, 1), make(chan struct{})
		go func() {
			defer close(ended)
			k.watch(ctx, news)
		}()
		for version := uint64(1); version < 4; version++ {
			states <- endpoint.States{Version: version}
			synctest.Wait()
		}
		if len(news) != 1 {
			t.Error("no news")
		}
		cancel()
		<-ended
	})
}

// TestGatherLeavesTheDead: an agent that says nothing is waited for, but not if its API
// server does not work either.
func TestGatherLeavesTheDead(t *testing.T) {
	for name, tc := range map[string]struct {
		own  map[string]bool
		want time.Duration
	}{
		"off":      {map[string]bool{"10.0.0.1": true, "10.0.0.2": true, "10.0.0.3": false}, illPatience},
		"works":    {map[string]bool{"10.0.0.1": true, "10.0.0.2": true, "10.0.0.3": true}, askPatience},
		"unjudged": {nil, illPatience},
	} {
		synctest.Test(t, func(t *testing.T) {
			nodes := []cluster.Node{{Name: "a", Address: "10.0.0.1"}, {Name: "b", Address: "10.0.0.2"}, {Name: "c", Address: "10.0.0.3"}}
			k := New(Config{
				Self:     "a",
				Balancer: func(context.Context, uint64) (endpoint.States, error) { return endpoint.States{}, nil },
				Ask: func(ctx context.Context, n cluster.Node) (View, error) {
					if n.Name == "b" {
						return View{}, nil
					}
					<-ctx.Done()
					return View{}, ctx.Err()
				},
			})
			l := look{Keeper: k, own: tc.own}
			begin := time.Now()
			views := l.gather(t.Context(), nodes)
			if took := time.Since(begin); took != tc.want || len(views) != 2 {
				t.Errorf("%s: %d views after %v, not %v", name, len(views), took, tc.want)
			}
			synctest.Wait()
		})
	}
}
