package main

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
)

// TestObjectsAreMadeOnce: the first questions of a try may meet what the last fault has left, an error or no answer. Neither may end a run of hours.
func TestObjectsAreMadeOnce(t *testing.T) {
	t.Parallel()
	for answer, want := range map[int]int64{http.StatusOK: 0, http.StatusNotFound: objects} {
		var asked, made atomic.Int64
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.Method == http.MethodPost:
				made.Add(1)
			case asked.Add(1) == 1:
				w.WriteHeader(http.StatusServiceUnavailable)
			case asked.Load() == 2:
				<-r.Context().Done()
			default:
				w.WriteHeader(answer)
			}
		}))
		t.Cleanup(server.Close)
		p := &prober{server: server.URL}
		if err := p.makeObjects(t.Context(), server.Client()); err != nil || made.Load() != want {
			t.Errorf("after 503, silence and %d: made %d objects, want %d; error: %v", answer, made.Load(), want, err)
		}
	}
}
