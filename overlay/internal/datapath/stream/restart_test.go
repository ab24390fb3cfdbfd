package stream

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// killed ends a member like a power cut: nobody hears of it.
func (m *member) killed(tb testing.TB, n *memnet) {
	tb.Helper()
	n.silence(m.addr)
	m.halt(tb)
	n.setTap(nil)
}

// A peer that was killed and is back has lost its connections and says so at
// once to whoever uses one; the next stream dials anew.
func TestRestartedPeerEndsItsOldConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newMemnet(10 * time.Millisecond)
		a := start(t, newKey(t), n.listen("192.0.2.1:7000"), nil)
		key := newKey(t)
		b := start(t, key, n.listen("192.0.2.2:7000"), nil)
		a.knows(b)
		a.mustAsk(t, t.Context(), b.id, []byte("x"))
		b.killed(t, n)
		b = start(t, key, n.listen("192.0.2.2:7000"), nil)

		begin := time.Now()
		if _, err := a.ask(t.Context(), b.id, make([]byte, 100)); err == nil {
			t.Error("the start that is gone answered")
		}
		a.mustAsk(t, t.Context(), b.id, []byte("x"))
		if took := time.Since(begin); took > 200*time.Millisecond {
			t.Errorf("an answer of the new start took %v, want six round trips at most", took)
		}
	})
}

// A stream to a peer that is gone for good breaks soon, not after the idle time-out.
func TestStreamToADeadPeerBreaks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newMemnet(10 * time.Millisecond)
		a := start(t, newKey(t), n.listen("192.0.2.1:7000"), nil)
		b := start(t, newKey(t), n.listen("192.0.2.2:7000"), nil)
		a.knows(b)
		a.mustAsk(t, t.Context(), b.id, []byte("x"))
		time.Sleep(10 * time.Second)
		b.killed(t, n)
		begin := time.Now()
		if _, err := a.ask(t.Context(), b.id, []byte("x")); err == nil {
			t.Error("a dead peer answered")
		}
		if took := time.Since(begin); took > 2*time.Second {
			t.Errorf("the stream broke after %v, want 2 s at most", took)
		}
		mustCount(t, a, "silenced", 1)
	})
}

// A handler that needs a while is no silence: nothing is sent meanwhile.
func TestSlowAnswerIsNoSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newMemnet(300 * time.Millisecond)
		slow := func(c *Config) {
			c.Handlers = map[byte]Handler{TypeAPI: func(ctx context.Context, id trust.GatewayID, s Stream) {
				time.Sleep(20 * time.Second)
				echo(ctx, id, s)
			}}
		}
		a := start(t, newKey(t), n.listen("192.0.2.1:7000"), nil)
		b := start(t, newKey(t), n.listen("192.0.2.2:7000"), slow)
		a.knows(b)
		a.mustAsk(t, t.Context(), b.id, []byte("x"))
		mustCount(t, a, "silenced", 0)
	})
}

// The time before a request is no silence either, wherever the request falls between two checks.
func TestRequestBesideALongPollIsNoSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newMemnet(150 * time.Millisecond)
		holds := func(c *Config) {
			c.Handlers = map[byte]Handler{TypeAPI: echo, TypeGossip: func(_ context.Context, _ trust.GatewayID, s Stream) { _, _ = s.Read(make([]byte, 1)) }}
		}
		a := start(t, newKey(t), n.listen("192.0.2.1:7000"), nil)
		b := start(t, newKey(t), n.listen("192.0.2.2:7000"), holds)
		a.knows(b)
		for began := time.Duration(0); began < time.Second; began += 50 * time.Millisecond {
			for pause := 2 * time.Second; pause < 4*time.Second; pause += 100 * time.Millisecond {
				time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(2*time.Second + began)))
				poll, err := a.OpenStream(t.Context(), b.id, TypeGossip)
				if err != nil {
					t.Fatal(err)
				}
				time.Sleep(pause)
				a.mustAsk(t, t.Context(), b.id, []byte("x"))
				_ = poll.Close()
			}
		}
		mustCount(t, a, "silenced", 0)
	})
}

// A peer that moved is dialled at its new address at once, though the old
// connection knows nothing of that yet; streams on the old one go on.
func TestPeerThatMovedIsDialledAnew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newMemnet(10 * time.Millisecond)
		a := start(t, newKey(t), n.listen("192.0.2.1:7000"), nil)
		key := newKey(t)
		b := start(t, key, n.listen("192.0.2.2:7000"), nil)
		a.knows(b)
		s, err := a.OpenStream(t.Context(), b.id, TypeAPI)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()

		moved := start(t, key, n.listen("192.0.2.3:7000"), nil)
		a.knows(moved)
		begin := time.Now()
		a.mustAsk(t, t.Context(), b.id, []byte("x"))
		if took := time.Since(begin); took > 200*time.Millisecond {
			t.Errorf("an answer from the new address took %v", took)
		}
		mustCount(t, moved, "introduced", 1)
		if _, err := s.Write([]byte("still here")); err != nil {
			t.Error(err)
		}
		_ = s.CloseWrite()
		if got, err := io.ReadAll(s); string(got) != "still here" || err != nil {
			t.Errorf("stream on the old way: got %q, %v", got, err)
		}
	})
}

// Whoever waits for a dial to where the peer was dials where it is.
func TestDialFollowsAPeerThatMoves(t *testing.T) {
	for _, c := range []struct {
		name string
		hint func(*member, trust.GatewayID)
	}{
		{"told", func(a *member, id trust.GatewayID) { a.Disconnect(id) }},
		{"found by the next stream", func(a *member, id trust.GatewayID) {
			s, err := a.OpenStream(context.Background(), id, TypeAPI)
			if err == nil {
				_ = s.Close()
			}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newMemnet(10 * time.Millisecond)
				a := start(t, newKey(t), n.listen("192.0.2.1:7000"), nil)
				key := newKey(t)
				b := start(t, key, n.listen("192.0.2.2:7000"), nil)
				a.knows(b)
				b.killed(t, n)
				n.silence(b.addr)
				asked := make(chan error)
				begin := time.Now()
				go func() {
					_, err := a.ask(t.Context(), b.id, []byte("x"))
					asked <- err
				}()
				time.Sleep(time.Second)
				a.knows(start(t, key, n.listen("192.0.2.3:7000"), nil))
				c.hint(a, b.id)
				if err := <-asked; err != nil {
					t.Errorf("the stream that waited: %v", err)
				}
				if took := time.Since(begin); took > 1200*time.Millisecond {
					t.Errorf("took %v, want a moment after the peer was found after 1 s", took)
				}
			})
		})
	}
}

// Streams that wait for a peer that restarted end with Disconnect, whoever dialled.
func TestDisconnectBreaksStreamsThatWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newMemnet(10 * time.Millisecond)
		deaf := func(c *Config) {
			c.Handlers = map[byte]Handler{TypeAPI: func(ctx context.Context, _ trust.GatewayID, _ Stream) { <-ctx.Done() }}
		}
		a := start(t, newKey(t), n.listen("192.0.2.1:7000"), nil)
		b := start(t, newKey(t), n.listen("192.0.2.2:7000"), deaf)
		a.knows(b)
		time.AfterFunc(time.Second, func() { a.Disconnect(b.id) })
		begin := time.Now()
		if _, err := a.ask(t.Context(), b.id, []byte("x")); err == nil || errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want the end of the connection", err)
		}
		if took := time.Since(begin); took > 1100*time.Millisecond {
			t.Errorf("the stream broke after %v, want 1 s", took)
		}
	})
}
