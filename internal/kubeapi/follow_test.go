package kubeapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/testnet"
)

// follow has answers given to the requests of a Follow, one each, and returns what was told
// and asked, with the time since the start. It ends by a request for which there is no answer.
func follow(t *testing.T, answers ...http.HandlerFunc) (told, asked []string) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	start := time.Now()
	calls := testnet.NewPipes()
	var mu sync.Mutex
	server := &http.Server{ErrorLog: log.New(io.Discard, "", 0), Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if part := r.URL.Query().Get("part"); part != "some" {
			t.Errorf("it asks %s, which is not the part to follow", r.URL)
		}
		mu.Lock()
		asked = append(asked, fmt.Sprint(time.Since(start).Round(time.Millisecond), " ", query(r.URL.Query())))
		n := len(asked)
		mu.Unlock()
		if n > len(answers) {
			cancel()
			hangs(w, r)
			return
		}
		answers[n-1](w, r)
	})}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(calls) })
	transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return calls.Dial(ctx) }}
	client := &Client{http: &http.Client{Transport: transport, Timeout: patience}, host: "http://api"}
	client.Follow(ctx, "/things?part=some", func(e Event) {
		kind := []string{"begun", "put", "gone", "synced", "failed"}[e.Kind]
		for err := e.Err; err != nil; err = errors.Unwrap(err) {
			e.Name = err.Error() // the first reason
		}
		told = append(told, strings.TrimSpace(kind+" "+e.Name))
	})
	transport.CloseIdleConnections()
	_ = server.Close()
	serving.Wait()
	return told, asked
}

// query is what differs from one request to the next.
func query(q url.Values) string {
	if q.Get("watch") == "" {
		return strings.TrimSpace("list " + q.Get("limit") + " " + q.Get("continue"))
	}
	return "watch " + q.Get("resourceVersion")
}

func says(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, text) }
}

// stays is a watch that says something and then goes on for some time.
func stays(text string, d time.Duration) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, text)
		_ = http.NewResponseController(w).Flush()
		select {
		case <-r.Context().Done():
		case <-time.After(d):
		}
	}
}

func refuses(code int, why string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { http.Error(w, why, code) }
}

// hangs does not even begin to answer.
func hangs(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }

func cuts(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, text)
		_ = http.NewResponseController(w).Flush()
		panic(http.ErrAbortHandler)
	}
}

// trickles is a list of which an item comes every 2 s.
func trickles(end string, names ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		before := `{"metadata":{"resourceVersion":"7"},"items":[`
		for _, name := range names {
			stays(before+item(name, "3"), 2*time.Second)(w, r)
			before = ","
		}
		fmt.Fprint(w, end)
	}
}

func item(name, version string) string {
	return fmt.Sprintf(`{"metadata":{"name":%q,"resourceVersion":%q}}`, name, version)
}

func change(kind, name, version string) string {
	return fmt.Sprintf(`{"type":%q,"object":%s}`, kind, item(name, version)) + "\n"
}

func list(version string, items ...string) http.HandlerFunc {
	return says(fmt.Sprintf(`{"kind":"List","metadata":{"resourceVersion":%q},"items":[%s]}`, version, strings.Join(items, ",")))
}

func TestFollow(t *testing.T) {
	const tooOld = `{"kind":"Status","message":"too old resource version","code":410}`
	for name, tc := range map[string]struct {
		answers     []http.HandlerFunc
		told, asked string
	}{
		"a collection in pages": {
			[]http.HandlerFunc{
				says(`{"kind":"List","metadata":{"resourceVersion":"7","continue":"more"},"items":[` + item("a", "3") + "," + item("b", "4") + `]}`),
				says(`{"items":[` + item("c", "5") + `],"metadata":{"resourceVersion":"7"}}`), // in another order
			},
			"begun, put a, put b, put c", "0s list 500, 0s list 500 more, 0s watch 7",
		},
		"nothing in it": {
			[]http.HandlerFunc{says(`{"metadata":{"resourceVersion":"7"},"items":null}`), stays("", time.Minute)},
			"begun, synced", "0s list 500, 0s watch 7, 1m0.05s watch 7",
		},
		"changes, and the watch goes on where the last one has ended": {
			[]http.HandlerFunc{
				list("7"), stays(change("ADDED", "a", "8")+change("MODIFIED", "a", "9")+change("DELETED", "a", "10"), time.Minute),
				stays(change("BOOKMARK", "", "20"), time.Minute),
			},
			"begun, synced, put a, put a, gone a, synced", "0s list 500, 0s watch 7, 1m0.05s watch 10, 2m0.1s watch 20",
		},
		"a connection that is cut": {
			[]http.HandlerFunc{list("7"), cuts(change("ADDED", "a", "8") + `{"type":"AD`), stays(change("ADDED", "b", "9"), time.Minute)},
			"begun, synced, put a, synced, put b", "0s list 500, 0s watch 7, 100ms watch 8, 1m0.15s watch 9",
		},
		"a list that is cut is told anew": {
			[]http.HandlerFunc{cuts(`{"metadata":{"resourceVersion":"7"},"items":[` + item("a", "3") + ","), list("8", item("b", "4"))},
			"begun, put a, begun, put b", "0s list 500, 100ms list 500, 100ms watch 8",
		},
		"a page takes as long as objects come": {
			[]http.HandlerFunc{trickles("]}", "a", "b", "c", "d")},
			"begun, put a, put b, put c, put d", "0s list 500, 8s watch 7",
		},
		"after one that the server has found too long that list has smaller ones": {
			[]http.HandlerFunc{trickles("", "a", "b", "c", "d"), list("8"), refuses(http.StatusGone, tooOld)},
			"begun, put a, put b, put c, put d, begun, failed the resource version is too old, begun", "0s list 500, 8.1s list 2, 8.1s watch 8, 8.3s list 500",
		},
		"a page that has expired": {
			[]http.HandlerFunc{says(`{"metadata":{"resourceVersion":"7","continue":"more"},"items":[` + item("a", "3") + `]}`), refuses(http.StatusGone, tooOld), list("9")},
			"begun, put a, begun", "0s list 500, 0s list 500 more, 100ms list 500, 100ms watch 9",
		},
		"a version that the server has forgotten": {
			[]http.HandlerFunc{list("7", item("a", "3")), says(`{"type":"ERROR","object":` + tooOld + `}`), list("9", item("b", "8"))},
			"begun, put a, synced, begun, put b", "0s list 500, 0s watch 7, 100ms list 500, 100ms watch 9",
		},
		"the same as a refusal": {
			[]http.HandlerFunc{list("7"), refuses(http.StatusGone, tooOld), list("9")},
			"begun, begun", "0s list 500, 0s watch 7, 100ms list 500, 100ms watch 9",
		},
		"an outage is told once, and what is known stays": {
			[]http.HandlerFunc{list("7"), refuses(503, "no"), refuses(503, "no"), refuses(503, "no"), stays("", time.Minute), refuses(503, "no"), refuses(503, "not again")},
			"begun, failed 503 Service Unavailable: no, synced, failed 503 Service Unavailable: not again",
			"0s list 500, 0s watch 7, 100ms watch 7, 300ms watch 7, 700ms watch 7, 1m0.75s watch 7, 1m0.85s watch 7, 1m1.05s watch 7",
		},
		"an outage that goes on after a short watch is told again": {
			[]http.HandlerFunc{list("7"), refuses(503, "no"), refuses(503, "no"), says(`{"type":"ERROR","object":` + tooOld + `}`), refuses(503, "not yet"), list("9")},
			"begun, failed 503 Service Unavailable: no, synced, begun, failed 503 Service Unavailable: not yet, begun",
			"0s list 500, 0s watch 7, 100ms watch 7, 300ms watch 7, 400ms list 500, 600ms list 500, 600ms watch 9",
		},
		"no list": {
			[]http.HandlerFunc{says(`["a"]`), says(`{}`), says("ok"), list("7")},
			"begun, begun, failed the answer is no list, begun, begun", "0s list 500, 100ms list 500, 300ms list 500, 700ms list 500, 700ms watch 7",
		},
		"silence": {
			[]http.HandlerFunc{stays("", time.Hour), list("7"), stays("", time.Hour)},
			"begun, begun, synced", "0s list 500, 5.1s list 500, 5.1s watch 7, 2m10.15s watch 7",
		},
		"silence from the start of a watch": {
			[]http.HandlerFunc{list("7"), hangs, hangs},
			"begun, failed the API server is silent", "0s list 500, 0s watch 7, 5.1s watch 7, 10.3s watch 7",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				told, asked := follow(t, tc.answers...)
				if diff := cmp.Diff(tc.told, strings.Join(told, ", ")); diff != "" {
					t.Errorf("told (-want +got):\n%s", diff)
				}
				if diff := cmp.Diff(tc.asked, strings.Join(asked, ", ")); diff != "" {
					t.Errorf("asked (-want +got):\n%s", diff)
				}
			})
		})
	}
}

// TestPausesStayShort: an API that comes back after a long time is followed again soon.
func TestPausesStayShort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answers := make([]http.HandlerFunc, 100)
		for i := range answers {
			answers[i] = refuses(503, "no")
		}
		_, asked := follow(t, answers...)
		var last, before float64
		for i, at := range []*float64{&before, &last} {
			when, _, _ := strings.Cut(asked[len(asked)-2+i], " ")
			d, err := time.ParseDuration(when)
			if err != nil {
				t.Fatal(err)
			}
			*at = d.Seconds()
		}
		if pause := last - before; pause < 1 || pause > 5.1 {
			t.Errorf("it pauses for %.1f s", pause)
		}
	})
}

// TestListIsReadAsItComes: a page in JSON takes many times the memory of what is kept of it.
func TestListIsReadAsItComes(t *testing.T) {
	read, write := io.Pipe()
	got := make(chan string)
	go func() {
		_, err := readList(read, func(o json.RawMessage) error { got <- string(o); return nil })
		got <- fmt.Sprint(err)
	}()
	for _, step := range []struct{ part, want string }{
		{`{"metadata":{"resourceVersion":"7"},"items":[{"a":1}`, `{"a":1}`},
		{`,{"b":2}`, `{"b":2}`},
		{`]}`, "<nil>"},
	} {
		if _, err := io.WriteString(write, step.part); err != nil {
			t.Fatal(err)
		}
		if one := <-got; one != step.want {
			t.Errorf("after %s it has %s", step.part, one)
		}
	}
}
