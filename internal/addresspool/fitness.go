package addresspool

import (
	"context"
	"io"
	"net/http"
	"slices"
	"time"

	"kuorum/internal/pause"
	"kuorum/internal/vrrp"
)

// stale is how long a holder may be without what leads packets to Services, or without the API, before another
// node is better: its rules go on without them, and a move breaks the connections that there are.
const stale = 10 * time.Second

// fitness is how well a node would serve the addresses, in the words of its log.
type fitness string

const (
	unfit    fitness = "kube-proxy or the pod network does not answer"
	outdated fitness = "its rules may be out of date: it has been without the API or IPv6, or its kernel has refused them"
	fit      fitness = "may hold them"
)

// unfitPriority is what an unfit router advertises, and no other: the least, impaired.
const unfitPriority = 1

// rank is how a router of that priority takes part. All that are not fit are impaired; when they must agree on a
// holder, old rules are better than none.
func (f fitness) rank(own uint8) (priority uint8, impaired bool) {
	switch f {
	case fit:
		return own, false
	case outdated:
		return max(own, vrrp.MinPriority+1), true
	default:
		return vrrp.MinPriority, true
	}
}

// sight is what a node finds at one look.
type sight struct {
	healthy bool // see Place.Health
	hasAPI  bool
	refused bool // the routes of local Services, by the kernel; or the machine lacks a family of the pool
	holds   bool // the addresses
	needed  bool // their holder is unfit: any rules are better
}

// side keeps a holder without the API from reminding the neighbours: it may be cut off from one that reaches all pods. None insists
// as that of the virtual IP does: a whole pool each second would be too much.
func (s sight) side() vrrp.Side {
	if s.hasAPI {
		return vrrp.Neither
	}
	return vrrp.Minority
}

// checkups are when a node was last found healthy, able to follow the API, not able to, and needed.
type checkups struct{ healthy, current, behind, needed time.Time }

// judge notes s. A holder is the last to be outdated and the first to be fit again, so an API that fails for all
// moves nothing, although nodes learn of it some moments apart. Of several that were needed, too, it is the last.
// One that was without the API when it took them gets no such grace.
func (c *checkups) judge(now time.Time, s sight) fitness {
	if s.healthy {
		c.healthy = now
	}
	switch {
	case s.hasAPI && !s.refused:
		c.current = now
	case s.holds:
		c.behind = now
	default: // if it takes them next, it may only be cut off from their holder
		c.current, c.behind = time.Time{}, now
	}
	if s.needed && !s.holds {
		c.needed = now
	}
	recent := func(at time.Time) bool { return now.Sub(at) < stale }
	switch {
	case !recent(c.healthy):
		return unfit
	case s.holds && !recent(c.current) && !recent(c.needed), !s.holds && !s.needed && recent(c.behind):
		return outdated
	}
	return fit
}

// watch tells each change of a node that is unfit at first, until ctx ends.
func watch(ctx context.Context, see func() sight, tell func(fitness)) {
	var c checkups
	for was := unfit; ; pause.For(ctx, look) {
		s := see()
		if ctx.Err() != nil {
			return
		}
		if is := c.judge(time.Now(), s); is != was {
			tell(is)
			was = is
		}
	}
}

func allAnswer(ctx context.Context, urls []string) bool {
	return !slices.ContainsFunc(urls, func(url string) bool { return !answers(ctx, http.DefaultTransport, url) })
}

func answers(ctx context.Context, by http.RoundTripper, url string) bool {
	limited, cancel := context.WithTimeout(ctx, look)
	defer cancel()
	req, err := http.NewRequestWithContext(limited, http.MethodGet, url, nil)
	if err != nil {
		return false
	}
	resp, err := by.RoundTrip(req) // which follows no redirect of another node's
	if err != nil {
		return false
	}
	_, _ = io.CopyN(io.Discard, resp.Body, 4096) // so that the connection serves again
	return resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
}
