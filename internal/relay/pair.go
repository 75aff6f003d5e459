package relay

import (
	"io"
	"time"
)

// helloSize is the most that is kept of a client's first words for another server: twice a hello of TLS with keys of ML-KEM.
const helloSize = 4 << 10

// Tap hears when a client and its server say something, and never what.
type Tap interface {
	// Asks tells that bytes of the client have come. They are held back until hold is closed, which must be soon, unless it is nil.
	Asks() (hold <-chan struct{})
	// Asked tells that some of them have been passed on.
	Asked()
	// Answered tells that bytes of the server have come or have been passed on, and how many wait for the client to read.
	Answered(waiting int)
	// Closer is called once, from any goroutine, when the server's connection has been closed.
	io.Closer
}

// Join passes bytes both ways until both directions have ended, or either connection breaks or is closed; then both are
// closed. The end of one direction is passed on as such (half-close). It must be called by the done of the
// client.Dial that has made server.
//
// But a server that ends, or is closed, before it has said anything does not take a client with it that has sent 4 KiB at most.
// unanswered is called then, and the client must be joined or closed once more. Its next server gets those bytes too, so they
// must do no harm twice.
func Join(client, server *Conn, tap Tap, unanswered func()) {
	client.atClose(server.close)
	server.atClose(client.again)
	server.atClose(func() { _ = tap.Close() })
	p := &pair{
		up:         flow{from: client, to: server, tap: tap, asks: true, keeps: true},
		down:       flow{from: server, to: client, tap: tap},
		unanswered: unanswered,
	}
	if len(client.hello) > 0 {
		_ = p.up.pass(client.hello) // see flow.send
	}
	client.ready, server.ready = p.greet, p.greet
	p.greet()
	_ = server.KeepAlive(server.loop.KeepAlive) // now, while the server works; it fails if that has gone
}

// pair is a client and its server.
type pair struct {
	up, down   flow
	unanswered func()
	last       *time.Timer // runs once the server has gone, see Config.LastWords
}

// greet is its turn for as long as the client could have another server.
func (p *pair) greet() {
	client, server := p.up.from, p.down.from
	switch gone := server.spent(); {
	case gone && client.spent():
		client.close()
	case gone:
		client.ready, server.ready = func() {}, func() {} // a server that somebody else is just closing may have another turn
		server.close()
		p.unanswered()
	case server.readable:
		p.bind()
	case p.up.turn(&p.down) != nil:
		client.close()
	case len(client.hello) > helloSize:
		p.bind()
	}
}

// bind has the client stay with this server.
func (p *pair) bind() {
	client, server := p.up.from, p.down.from
	client.hello, p.up.keeps = nil, false
	server.atClose(client.close)
	client.ready, server.ready = p.turn, p.turn
	p.turn()
}

func (p *pair) turn() {
	client, server, answers := p.up.from, p.down.from, p.down.moves
	if p.down.turn(&p.up) != nil || p.up.turn(&p.down) != nil {
		client.close()
		return
	}
	if answers == 0 && p.down.moves > 0 {
		client.answered()
	}
	switch {
	case !p.down.ended && !server.broken: // a break is known also behind bytes that the client does not take
	case p.last == nil:
		p.last = client.closeAfter(client.loop.LastWords)
	case p.down.moves > answers:
		p.last.Reset(client.loop.LastWords)
	}
}
