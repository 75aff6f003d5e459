package kubeapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"kuorum/internal/pause"
)

// EventKind is what an Event says of a collection.
type EventKind int

// What Follow tells. Objects that are not Put between Begun and Synced are there no more.
const (
	Begun  EventKind = iota // it lists the whole collection, at first or anew
	Put                     // the object is there, as it is now
	Gone                    // the object is there no more; Object is what it was last
	Synced                  // all that there was has been Put, and changes come from now on; also after a break
	Failed                  // it cannot follow, for the reason Err, and tries again until it is Synced
)

// Event is a change of a collection.
type Event struct {
	Kind            EventKind
	Namespace, Name string          // of Put and Gone
	Object          json.RawMessage // of Put and Gone; valid until the one that is told returns
	Err             error
}

const (
	pageSize = 500 // objects; those of a page are read one by one

	// watchFor is how long a watch takes. A connection that has died without a word is noticed by its
	// end; the balancers notice sooner that an API server is dead, and close what they have with it.
	watchFor = 2 * time.Minute

	calm       = 5 * time.Second // a watch that has lasted so long was a good one, whatever ended it
	firstPause = 50 * time.Millisecond
	mostPause  = 5 * time.Second
)

// errExpired is that an API server has forgotten what was there at a resource version.
var errExpired = errors.New("the resource version is too old")

// errSilent ends a request that nobody answers, or a watch that does not end.
var errSilent = errors.New("the API server is silent")

// Follow tells heed what is in the collection at path, and then each change of it, until ctx ends.
// A query in path, such as a fieldSelector, chooses a part of the collection.
// Calls of heed follow each other; it should not block. Whatever fails is tried again.
func (c *Client) Follow(ctx context.Context, path string, heed func(Event)) {
	f := follower{Client: c, path: path, heed: heed, limit: pageSize}
	for failures := 0; ctx.Err() == nil; {
		resumes := f.version != ""
		err := f.once(ctx)
		if resumes && f.version == "" { // the API is there, and has forgotten that version: so a long outage ends
			failures = 0
		}
		failures++
		f.unheard++
		if err == nil {
			failures, f.unheard = 0, 0
		}
		// A single one is no news: connections end when an API server does.
		if f.unheard == 2 && ctx.Err() == nil {
			heed(Event{Kind: Failed, Err: fmt.Errorf("cannot follow %s: %w", path, err)})
		}
		pause.For(ctx, min(firstPause<<min(failures, 10), mostPause))
	}
}

// Lazy has the arguments of New, for a process that has other work while its kubeconfig cannot be used.
type Lazy struct {
	Kubeconfig string
	Patience   time.Duration
}

// Follow is that of a Client. Until there can be one it tries each second, and tells heed once why it has Failed.
func (l Lazy) Follow(ctx context.Context, path string, heed func(Event)) {
	for told := false; ctx.Err() == nil; told = true {
		c, err := New(l.Kubeconfig, l.Patience)
		if err == nil {
			c.Follow(ctx, path, heed)
			return
		}
		if !told {
			heed(Event{Kind: Failed, Err: fmt.Errorf("cannot follow %s: %w", path, err)})
		}
		pause.For(ctx, time.Second)
	}
}

type follower struct {
	*Client
	path    string
	heed    func(Event)
	version string // what it has told so far; empty: it must list
	limit   int    // of objects on a page
	unheard int    // failures since it was Synced, however briefly
}

// with is the path with the parameters of a request.
func (f *follower) with(query url.Values) string {
	if strings.Contains(f.path, "?") {
		return f.path + "&" + query.Encode()
	}
	return f.path + "?" + query.Encode()
}

// head is what counts here of an object or a list.
type head struct {
	Metadata struct{ Namespace, Name, ResourceVersion, Continue string }
}

// once watches, after it has listed if it must.
func (f *follower) once(ctx context.Context) error {
	if f.version == "" {
		if err := f.list(ctx); err != nil {
			return err
		}
	}
	return f.watch(ctx)
}

// list tells all that there is, a page after the other. All pages are of the version of the first.
func (f *follower) list(ctx context.Context) (err error) {
	f.heed(Event{Kind: Begun})
	f.version, err = f.pages(ctx, f.put)
	return err
}

// List hands over what is in the collection at path, one object after the other: however large all of them are together.
// An object is valid until item returns, whose error ends the list. The client's patience is for each object.
func (c *Client) List(ctx context.Context, path string, item func(json.RawMessage) error) error {
	f := follower{Client: c, path: path, limit: pageSize}
	if _, err := f.pages(ctx, item); err != nil {
		return fmt.Errorf("cannot list %s: %w", path, err)
	}
	return nil
}

// pages returns the version of what it has handed over.
func (f *follower) pages(ctx context.Context, item func(json.RawMessage) error) (version string, err error) {
	query := url.Values{"limit": {strconv.Itoa(f.limit)}}
	for {
		page, err := f.page(ctx, query, item)
		if errors.Is(err, errExpired) { // so many pages take too long
			f.limit = min(2*f.limit, pageSize)
		}
		if err != nil {
			return "", err
		}
		if page.Metadata.Continue == "" {
			f.limit = pageSize
			return page.Metadata.ResourceVersion, nil
		}
		query.Set("continue", page.Metadata.Continue)
	}
}

// page may take as long as objects come: whoever may make any can make each weigh megabytes. But an API server
// ends an answer after a minute, so after a long one that fails pages have half of what it has brought.
func (f *follower) page(ctx context.Context, query url.Values, item func(json.RawMessage) error) (head, error) {
	answer, err := f.stream(ctx, query)
	if err != nil {
		return head{}, err
	}
	defer answer.close()
	began, long, brought := time.Now(), false, 0
	page, err := readList(answer.body, func(object json.RawMessage) error {
		answer.silence.Reset(f.http.Timeout)
		long, brought = time.Since(began) > f.http.Timeout, brought+1
		return item(object)
	})
	if err != nil && long {
		f.limit = max(brought/2, 1)
	}
	return page, err
}

// stream is an answer that may take long. To read it fails when silence has run out, which is set to the client's patience at first.
type stream struct {
	body    io.ReadCloser
	silence *time.Timer
	cancel  context.CancelCauseFunc
}

// stream asks for the collection. The caller closes the result.
func (f *follower) stream(ctx context.Context, query url.Values) (stream, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	silence := time.AfterFunc(f.http.Timeout, func() { cancel(errSilent) })
	endless := &http.Client{Transport: f.http.Transport}
	body, err := f.open(ctx, endless, request{method: http.MethodGet, path: f.with(query)})
	if err != nil {
		silence.Stop()
		cancel(nil)
		return stream{}, err
	}
	return stream{body, silence, cancel}, nil
}

func (s stream) close() {
	s.body.Close()
	s.silence.Stop()
	s.cancel(nil)
}

func (f *follower) put(object json.RawMessage) error {
	_, err := f.tell(Put, object)
	return err
}

func (f *follower) tell(kind EventKind, object json.RawMessage) (version string, err error) {
	var h head
	if err := json.Unmarshal(object, &h); err != nil {
		return "", err
	}
	f.heed(Event{Kind: kind, Namespace: h.Metadata.Namespace, Name: h.Metadata.Name, Object: object})
	return h.Metadata.ResourceVersion, nil
}

// watch tells changes until the connection ends. It fails unless that has lasted.
func (f *follower) watch(ctx context.Context) error {
	answer, err := f.stream(ctx, url.Values{
		"watch": {"true"}, "allowWatchBookmarks": {"true"},
		"timeoutSeconds": {strconv.Itoa(int(watchFor.Seconds()))}, "resourceVersion": {f.version},
	})
	if errors.Is(err, errExpired) {
		f.version = ""
	}
	if err != nil {
		return err
	}
	defer answer.close()
	answer.silence.Reset(watchFor + f.http.Timeout)
	f.unheard = 0
	f.heed(Event{Kind: Synced})
	began := time.Now()
	if err := f.changes(answer.body); time.Since(began) < calm {
		return err
	}
	return nil
}

// changes tells what comes, until an error ends it.
func (f *follower) changes(body io.Reader) error {
	changes := json.NewDecoder(body)
	var change struct {
		Type   string
		Object json.RawMessage
	}
	for {
		if err := changes.Decode(&change); err != nil {
			return fmt.Errorf("the watch has ended: %w", err)
		}
		if err := f.take(change.Type, change.Object); err != nil {
			return err
		}
	}
}

func (f *follower) take(kind string, object json.RawMessage) (err error) {
	switch kind {
	case "ADDED", "MODIFIED":
		f.version, err = f.tell(Put, object)
	case "DELETED":
		f.version, err = f.tell(Gone, object)
	case "BOOKMARK":
		var h head
		err = json.Unmarshal(object, &h)
		f.version = h.Metadata.ResourceVersion
	default: // ERROR, with a Status: most often that the version is too old
		f.version, err = "", errors.New(reason(object))
	}
	return err
}

// readList reads a list, and hands over one item after the other: all of them at once would take many
// times the memory of what is kept of them. It returns the rest of the list.
func readList(body io.Reader, item func(json.RawMessage) error) (list head, err error) {
	d := json.NewDecoder(body)
	if _, err := d.Token(); err != nil {
		return list, err
	}
	for d.More() {
		key, err := d.Token()
		if err != nil {
			return list, err
		}
		switch key {
		case "metadata":
			err = d.Decode(&list.Metadata)
		case "items":
			err = readItems(d, item)
		default:
			err = d.Decode(new(json.RawMessage))
		}
		if err != nil {
			return list, err
		}
	}
	if _, err := d.Token(); err != nil { // it was cut
		return list, err
	}
	if list.Metadata.ResourceVersion == "" {
		return list, errors.New("the answer is no list")
	}
	return list, nil
}

func readItems(d *json.Decoder, item func(json.RawMessage) error) error {
	if start, err := d.Token(); err != nil || start == nil { // null: there are none
		return err
	}
	var object json.RawMessage
	for d.More() {
		if err := d.Decode(&object); err != nil {
			return err
		}
		if err := item(object); err != nil {
			return err
		}
	}
	_, err := d.Token()
	return err
}
