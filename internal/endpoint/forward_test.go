package endpoint

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/parting"
)

// forwardTo runs Forward to one address and returns where to connect.
func forwardTo(tb testing.TB, address string) string {
	tb.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	dial := func(ctx context.Context, _ net.Conn) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", address)
	}
	go func() { done <- Forward(ctx, ln, dial, slog.New(slog.DiscardHandler)) }()
	tb.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			tb.Errorf("forward: %v", err)
		}
	})
	return ln.Addr().String()
}

// serveTCP hands every connection to serve and closes it afterwards.
func serveTCP(tb testing.TB, serve func(*net.TCPConn)) string {
	tb.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	var conns sync.WaitGroup
	conns.Go(func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			conns.Go(func() {
				defer closeAll(conn)
				serve(conn.(*net.TCPConn))
			})
		}
	})
	tb.Cleanup(func() {
		_ = ln.Close()
		conns.Wait()
	})
	return ln.Addr().String()
}

func dialTCP(tb testing.TB, address string) *net.TCPConn {
	tb.Helper()
	conn, err := net.DialTimeout("tcp", address, 30*time.Second)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(2 * time.Minute))
	return conn.(*net.TCPConn)
}

// descriptors of this process. Pipes that splice(2) used are in a sync.Pool,
// which two collections empty.
func descriptors(t *testing.T) int {
	t.Helper()
	runtime.GC()
	runtime.GC()
	list, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	return len(list)
}

func TestForwardPassesHalfClose(t *testing.T) {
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
		if got, err := io.ReadAll(conn); err != nil || string(got) != "that was all" {
			t.Errorf("read %q, %v", got, err)
		}
		_, _ = io.WriteString(conn, "one more thing")
		_ = conn.Close()
		if got := <-received; got != "one more thing" {
			t.Errorf("the server read %q", got)
		}
	})
}

// half is an end of a connection in memory that can be half closed.
type half struct {
	net.Conn // nil: nobody asks for addresses
	in       *io.PipeReader
	out      *io.PipeWriter
}

func halves() (near, far half) {
	hears, says := io.Pipe()
	heard, said := io.Pipe()
	return half{in: hears, out: said}, half{in: heard, out: says}
}

func (h half) Read(p []byte) (int, error)  { return h.in.Read(p) }
func (h half) Write(p []byte) (int, error) { return h.out.Write(p) }
func (h half) CloseWrite() error           { return h.out.Close() }
func (h half) Close() error                { return errors.Join(h.in.Close(), h.out.Close()) }

// TestBackendEndsFirst: what a backend has ended comes to its end whatever the client does,
// which may say last words; where the client has ended its side the backend takes its time.
func TestBackendEndsFirst(t *testing.T) {
	join := func(t *testing.T) (client, backend half, ended chan time.Time) {
		client, here := halves()
		there, backend := halves()
		ended = make(chan time.Time, 1)
		go func() {
			new(relay).join(t.Context(), here, &link{Conn: there, release: func() {}, talk: talk{began: time.Now()}})
			ended <- time.Now()
		}()
		if _, err := io.WriteString(client, "x"); err != nil {
			t.Fatal(err)
		}
		expect(t, backend, "x")
		return client, backend, ended
	}
	t.Run("and the client stays", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			client, backend, ended := join(t)
			begun := time.Now()
			_ = backend.CloseWrite()
			if rest, err := io.ReadAll(client); err != nil || len(rest) > 0 || time.Since(begun) > 0 {
				t.Errorf("the client reads %q, %v, after %v", rest, err, time.Since(begun))
			}
			wait(t.Context(), lastWords/2)
			_, _ = io.WriteString(client, "bye")
			expect(t, backend, "bye")
			wait(t.Context(), time.Hour)
			select {
			case at := <-ended:
				if took := at.Sub(begun); took != lastWords {
					t.Errorf("it ended after %v, want %v", took, lastWords)
				}
			default:
				t.Error("it has not ended in an hour")
				closeAll(client, backend)
			}
		})
	})
	t.Run("after the client", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			client, backend, ended := join(t)
			_ = client.CloseWrite()
			wait(t.Context(), time.Hour)
			go func() { _, _ = io.WriteString(backend, "a late answer") }()
			expect(t, client, "a late answer")
			end := time.Now()
			_ = backend.CloseWrite()
			if at := <-ended; !at.Equal(end) {
				t.Errorf("it ended %v after both sides", at.Sub(end))
			}
		})
	})
}

// expect reads exactly that.
func expect(t *testing.T, conn io.Reader, want string) {
	t.Helper()
	got := make([]byte, len(want))
	if _, err := io.ReadFull(conn, got); err != nil || string(got) != want {
		t.Errorf("read %q, %v, want %q", got, err, want)
	}
}

func TestForwardBothWaysIntact(t *testing.T) {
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

// TestForwardMessages: questions and answers of every length around that from which on
// the kernel moves the bytes, in turn and one at a time.
func TestForwardMessages(t *testing.T) {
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

func TestForwardPassesBreakOn(t *testing.T) {
	ended := make(chan struct{})
	address := forwardTo(t, serveTCP(t, func(conn *net.TCPConn) {
		_, _ = io.WriteString(conn, "x")
		_, _ = io.Copy(io.Discard, conn) // until it breaks
		close(ended)
	}))
	conn := dialTCP(t, address)
	_, _ = io.ReadFull(conn, make([]byte, 1))
	_ = conn.SetLinger(0) // Close with a reset, as a crash does.
	_ = conn.Close()
	<-ended
}

func TestForwardClosesClientWithoutPeer(t *testing.T) {
	ln := localListener(t)
	dead := ln.Addr().String()
	_ = ln.Close()
	conn := dialTCP(t, forwardTo(t, dead))
	if _, err := conn.Read(make([]byte, 1)); err == nil || os.IsTimeout(err) {
		t.Errorf("read: %v, want the end", err)
	}
}

func TestForwardEndsConnectionsWithContext(t *testing.T) {
	ln := localListener(t)
	server := serveTCP(t, func(conn *net.TCPConn) { _, _ = io.Copy(conn, conn) })
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() {
		done <- Forward(ctx, ln, func(ctx context.Context, _ net.Conn) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "tcp", server)
		}, slog.New(slog.DiscardHandler))
	}()
	var conns []*net.TCPConn
	for range 20 {
		conn := dialTCP(t, ln.Addr().String())
		_, _ = io.WriteString(conn, "x")
		if _, err := io.ReadFull(conn, make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		conns = append(conns, conn)
	}
	cancel()
	if err := <-done; err != nil {
		t.Errorf("forward: %v", err)
	}
	noGoroutineLeft(t)
	for _, conn := range conns {
		if _, err := conn.Read(make([]byte, 1)); err == nil || os.IsTimeout(err) {
			t.Errorf("read: %v, want the end", err)
		}
	}
}

// TestForwardWithoutListener: who has closed the listener wants no more clients, and keeps
// those that are there.
func TestForwardWithoutListener(t *testing.T) {
	ln, ctx := localListener(t), t.Context()
	server := serveTCP(t, func(conn *net.TCPConn) { _, _ = io.Copy(conn, conn) })
	done := make(chan error, 1)
	go func() {
		done <- Forward(ctx, ln, func(ctx context.Context, _ net.Conn) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "tcp", server)
		}, slog.New(slog.DiscardHandler))
	}()
	conn := dialTCP(t, ln.Addr().String())
	for _, word := range []string{"before", "after"} {
		_, _ = io.WriteString(conn, word)
		expect(t, conn, word)
		_ = ln.Close()
	}
	_ = conn.Close()
	if err := <-done; err != nil {
		t.Errorf("forward: %v", err)
	}
}

// BenchmarkForward compares one stream through Forward with the same stream
// without it.
func BenchmarkForward(b *testing.B) {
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

// TestPauseAfterALongAnswer: who has got more than a message, and nothing since, pauses.
func TestPauseAfterALongAnswer(t *testing.T) {
	ln := localListener(t)
	var there *link
	dialled := make(chan struct{})
	dial := func(ctx context.Context, _ net.Conn) (net.Conn, error) {
		conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", serveTCP(t, func(conn *net.TCPConn) {
			question := make([]byte, 1)
			for {
				if _, err := io.ReadFull(conn, question); err != nil {
					return
				}
				if question[0] == '?' {
					_, _ = conn.Write(make([]byte, 2*messageSize))
				}
			}
		}))
		there = &link{Conn: conn, release: func() {}, talk: talk{began: time.Now()}}
		close(dialled)
		return there, err
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- Forward(ctx, ln, dial, slog.New(slog.DiscardHandler)) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()
	client := dialTCP(t, ln.Addr().String())
	<-dialled
	pause := func() time.Duration {
		if s, known := there.talk.silence(there.Conn); known && s.Suffices(parting.Patient) {
			return s.Server
		}
		return 0
	}
	if got := pause(); got != 0 {
		t.Errorf("nothing was said, and it pauses for %v", got)
	}
	answer := make([]byte, 2*messageSize)
	for range 2 {
		if _, err := io.WriteString(client, "?"); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(client, answer); err != nil {
			t.Fatal(err)
		}
		eventually(t, "it pauses", func() bool { return pause() >= 50*time.Millisecond })
	}
	if !there.talk.long.Load() {
		t.Error("the long answer is over")
	}
	if s, _ := there.talk.silence(there.Conn); s.Pace > time.Since(there.talk.began)/2 {
		t.Errorf("it has asked twice, at a pace of %v", s.Pace)
	}
	_, _ = io.WriteString(client, "!")
	eventually(t, "it waits for an answer", func() bool { return pause() == 0 })
}
