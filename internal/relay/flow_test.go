package relay

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"
)

func TestPassesHalfClose(t *testing.T) {
	t.Run("client first", func(t *testing.T) {
		conn := dialTCP(t, forwardTo(t, serveTCP(t, func(conn *net.TCPConn) {
			request, _ := io.ReadAll(conn) // Needs the end to go on.
			_, _ = io.WriteString(conn, "answer to "+string(request))
		})))
		_, _ = io.WriteString(conn, "question")
		if err := conn.CloseWrite(); err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(conn); err != nil || string(got) != "answer to question" {
			t.Errorf("read %q, %v", got, err)
		}
	})
	t.Run("server first", func(t *testing.T) {
		received := make(chan string, 1)
		conn := dialTCP(t, forwardTo(t, serveTCP(t, func(conn *net.TCPConn) {
			_, _ = io.WriteString(conn, "that was all")
			_ = conn.CloseWrite()
			rest, _ := io.ReadAll(conn)
			received <- string(rest)
		})))
		_, _ = io.WriteString(conn, "one ")
		if got, err := io.ReadAll(conn); err != nil || string(got) != "that was all" {
			t.Errorf("read %q, %v", got, err)
		}
		_, _ = io.WriteString(conn, "more thing")
		_ = conn.Close()
		if got := <-received; got != "one more thing" {
			t.Errorf("the server read %q", got)
		}
	})
}

func TestBothWaysIntact(t *testing.T) {
	const size = 48 << 20
	type sum = [sha256.Size]byte
	// exchange sends and receives at the same time.
	exchange := func(conn *net.TCPConn, seed uint64) (sent, received sum) {
		var both sync.WaitGroup
		both.Go(func() {
			hash := sha256.New()
			random := rand.NewChaCha8([32]byte{byte(seed)})
			if _, err := io.CopyN(io.MultiWriter(conn, hash), random, size); err != nil {
				t.Error(err)
			}
			_ = conn.CloseWrite()
			sent = sum(hash.Sum(nil))
		})
		both.Go(func() {
			hash := sha256.New()
			if n, err := io.Copy(hash, conn); n != size || err != nil {
				t.Errorf("received %d bytes: %v", n, err)
			}
			received = sum(hash.Sum(nil))
		})
		both.Wait()
		return sent, received
	}
	type sums struct{ sent, received sum }
	server := make(chan sums, 1)
	address := forwardTo(t, serveTCP(t, func(conn *net.TCPConn) {
		var s sums
		s.sent, s.received = exchange(conn, 1)
		server <- s
	}))
	sent, received := exchange(dialTCP(t, address), 2)
	if other := <-server; sent != other.received || received != other.sent {
		t.Error("what arrived is not what was sent")
	}
}

// TestMessages: questions and answers of every length around that from which on
// the kernel moves the bytes, in turn and one at a time.
func TestMessages(t *testing.T) {
	conn := dialTCP(t, forwardTo(t, serveTCP(t, func(conn *net.TCPConn) {
		var size uint32
		for binary.Read(conn, binary.BigEndian, &size) == nil {
			question := make([]byte, size)
			if _, err := io.ReadFull(conn, question); err != nil {
				return
			}
			_, _ = conn.Write(question)
		}
	})))
	sizes := []int{1, messageSize - 5, messageSize - 4, messageSize - 3, messageSize, 3 * messageSize, 2, streamSize, streamSize + messageSize, 7, 0, 100}
	for round := range 3 {
		for _, size := range sizes {
			question := binary.BigEndian.AppendUint32(nil, uint32(size))
			for i := range size {
				question = append(question, byte(i%251+round))
			}
			if _, err := conn.Write(question); err != nil {
				t.Fatal(err)
			}
			answer := make([]byte, size)
			if _, err := io.ReadFull(conn, answer); err != nil || !bytes.Equal(answer, question[4:]) {
				t.Fatalf("a message of %d bytes comes back wrong, %v", size, err)
			}
		}
	}
}

// TestPassesBreakOn to a server that would stay, also when the client has ended its side before.
func TestPassesBreakOn(t *testing.T) {
	r := start(t, serveTCP(t, func(conn *net.TCPConn) {
		echo(conn)
		_, _ = io.WriteString(conn, "heard")
		<-t.Context().Done()
	}))
	whole, half := dialTCP(t, r.front), dialTCP(t, r.front)
	say(t, whole, "x")
	say(t, half, "x")
	_ = half.CloseWrite()
	expect(t, half, "heard")
	for _, conn := range []*net.TCPConn{whole, half} {
		_ = conn.SetLinger(0) // a reset, as after a crash
		_ = conn.Close()
	}
	r.awaitNobody(t)
}

func TestClosesClientWithoutPeer(t *testing.T) {
	ln := listen(t)
	conn := dialTCP(t, forwardTo(t, ln.Addr().String()))
	_ = ln.Close()
	_, _ = io.WriteString(conn, "x")
	expectEnd(t, conn)
}

// BenchmarkStream compares one stream through a relay with the same stream
// without it.
func BenchmarkStream(b *testing.B) {
	done := make(chan int64, 1)
	sink := serveTCP(b, func(conn *net.TCPConn) {
		n, _ := io.Copy(io.Discard, conn)
		done <- n
	})
	block := make([]byte, 256<<10)
	for name, address := range map[string]string{"direct": sink, "forwarded": forwardTo(b, sink)} {
		b.Run(name, func(b *testing.B) {
			conn := dialTCP(b, address)
			b.SetBytes(int64(len(block)))
			b.ReportAllocs()
			var want int64
			for b.Loop() {
				n, err := conn.Write(block)
				if err != nil {
					b.Fatal(err)
				}
				want += int64(n)
			}
			_ = conn.CloseWrite()
			if got := <-done; got != want {
				b.Errorf("%d bytes arrived, want %d", got, want)
			}
		})
	}
}

// TestServerEndsFirst: what a server has ended comes to its end whatever the client does; where the client has ended its
// side the server takes its time.
func TestServerEndsFirst(t *testing.T) {
	const lastWords = 30 * time.Millisecond
	brief := func(cfg *Config) { cfg.LastWords = lastWords }
	t.Run("and the client stays", func(t *testing.T) {
		r := start(t, serveTCP(t, func(conn *net.TCPConn) { _, _ = io.CopyN(conn, conn, 1) }), brief)
		conn, begun := dialTCP(t, r.front), time.Now()
		say(t, conn, "x")
		r.awaitNobody(t)
		if took := time.Since(begun); took < lastWords {
			t.Errorf("it ended after %v", took)
		}
	})
	t.Run("after the client", func(t *testing.T) {
		r := start(t, serveTCP(t, func(conn *net.TCPConn) {
			_, _ = io.ReadAll(conn)
			<-time.After(4 * lastWords)
			_, _ = io.WriteString(conn, "a late answer")
		}), brief)
		conn := dialTCP(t, r.front)
		_, _ = io.WriteString(conn, "x")
		_ = conn.CloseWrite()
		expect(t, conn, "a late answer")
		r.awaitNobody(t)
	})
}

// TestHold: what is held back stays so whatever else happens to the pair, and is followed by the rest, and by its end.
func TestHold(t *testing.T) {
	const hold = 50 * time.Millisecond
	r := start(t, serveTCP(t, echo))
	conn := dialTCP(t, r.front)
	say(t, conn, "x")
	r.hold.Store(int64(hold))
	begun := time.Now()
	_, _ = io.WriteString(conn, "first")
	<-time.After(hold / 5)
	_, _ = io.WriteString(conn, "second")
	_ = conn.CloseWrite()
	expect(t, conn, "first")
	if took := time.Since(begun); took < hold {
		t.Errorf("it has passed after %v", took)
	}
	expect(t, conn, "second")
	expectEnd(t, conn)
}

// noise is a stream of each seed's own.
func noise(seed byte) io.Reader { return rand.NewChaCha8([32]byte{seed}) }

// serveNoise answers a seed with its stream, for ever.
func serveNoise(conn *net.TCPConn) {
	seed := make([]byte, 1)
	if _, err := conn.Read(seed); err == nil {
		_, _ = io.Copy(conn, noise(seed[0]))
	}
}

func expectNoise(t *testing.T, conn io.Reader, seed byte, size int) {
	t.Helper()
	got, want := make([]byte, size), make([]byte, size)
	_, _ = noise(seed).Read(want)
	if _, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the client of %d has not got its own %d bytes: %v", seed, size, err)
	}
}

// TestNobodyGetsAnothersBytes, though all share a buffer and a pipe: not those of a client that does not read, nor of those
// that break in the middle of an answer. The first holds nobody up, and has all of its answer in the end.
func TestNobodyGetsAnothersBytes(t *testing.T) {
	r := start(t, serveTCP(t, serveNoise))
	deaf := dialTCP(t, r.front)
	_, _ = deaf.Write([]byte{0})
	eventually(t, "its answer waits", func() bool { return r.waiting.Load() > 0 })
	var all sync.WaitGroup
	for seed := byte(1); seed <= 24; seed++ {
		conn := dialTCP(t, r.front)
		all.Go(func() {
			_, _ = conn.Write([]byte{seed})
			expectNoise(t, conn, seed, int(seed)*streamSize/2)
			_ = conn.Close() // with a reset, since there is more
		})
	}
	all.Wait()
	eventually(t, "they are gone", func() bool { return r.joined.Load() == 1 })
	expectNoise(t, deaf, 0, 32<<20)
}

// TestLastAnswerArrives whole at a client that is slow to read it, and speaks meanwhile as one of HTTP/2 does, to a
// server that has gone.
func TestLastAnswerArrives(t *testing.T) {
	const size = 160 << 10 // more than the client's kernel takes unread, and less than all on the way do
	gone := make(chan struct{})
	r := start(t, serveTCP(t, func(conn *net.TCPConn) {
		defer close(gone)
		_, _ = conn.Read(make([]byte, 1))
		_, _ = io.CopyN(conn, noise(1), size)
		_ = conn.SetLinger(60) // until the relay's kernel has all
		_ = conn.Close()
	}))
	conn := dialTCP(t, r.front)
	_, _ = io.WriteString(conn, "?")
	<-gone
	for range 5 {
		<-time.After(5 * time.Millisecond)
		_, _ = io.WriteString(conn, "go on")
	}
	expectNoise(t, conn, 1, size)
	expectEnd(t, conn)
	if waiting := r.waiting.Load(); waiting > 0 {
		t.Errorf("%d bytes are said to wait", waiting)
	}
}

// TestServerBreaksBehindUnreadBytes: its end is never read while the client takes nothing.
func TestServerBreaksBehindUnreadBytes(t *testing.T) {
	servers := make(chan *net.TCPConn, 1)
	r := start(t, serveTCP(t, func(conn *net.TCPConn) {
		servers <- conn
		_, _ = io.Copy(conn, noise(1))
	}), func(cfg *Config) { cfg.LastWords = 30 * time.Millisecond })
	_, _ = io.WriteString(dialTCP(t, r.front), "?")
	eventually(t, "bytes wait for the client", func() bool { return r.waiting.Load() > 0 })
	_ = (<-servers).Close() // a reset, for the question is unread
	r.awaitNobody(t)
}

// TestLastWordsBeginAnew for a client that still takes what its server has said before it broke off.
func TestLastWordsBeginAnew(t *testing.T) {
	const lastWords, bite, bites = time.Second, 4 << 10, 12
	small := func(option int) func(string, string, syscall.RawConn) error {
		return func(_, _ string, raw syscall.RawConn) error {
			return raw.Control(func(fd uintptr) { _ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, option, 1) })
		}
	}
	ln, err := (&net.ListenConfig{Control: small(syscall.SO_SNDBUF)}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r := startAt(t, ln, serveTCP(t, func(conn *net.TCPConn) {
		_, _ = conn.Read(make([]byte, 1))
		_, _ = conn.Write(make([]byte, bite*bites))
	}), func(cfg *Config) { cfg.LastWords = lastWords })
	conn, err := (&net.Dialer{Control: small(syscall.SO_RCVBUF)}).Dial("tcp", r.front)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(2 * time.Minute))
	for i := range bites {
		_, _ = io.WriteString(conn, "?") // a server that has gone answers with a reset
		if _, err := io.CopyN(io.Discard, conn, bite); err != nil {
			t.Fatalf("after %d of %d bites: %v", i, bites, err)
		}
		<-time.After(lastWords / 5)
	}
}
