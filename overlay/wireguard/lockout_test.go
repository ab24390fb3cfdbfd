package wireguard

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

func TestOnlyARunningClockIsALockout(t *testing.T) {
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	at := func(seconds int) time.Time { return start.Add(time.Duration(seconds) * time.Second) }
	type look struct{ stamp, heard, now int }
	for name, row := range map[string]struct {
		looks []look
		want  string // empty: no lockout
	}{
		"an hour behind":           {[]look{{-3500, 0, 100}, {-3495, 0, 105}}, "went back and is 1h0m0s behind,"},
		"corrected from ahead":     {[]look{{100, 0, 100}, {105, 0, 105}}, "went back,"},
		"one packet, replayed":     {[]look{{-3500, 0, 100}, {-3500, 0, 105}, {-3500, 0, 110}}, ""},
		"falling timestamps":       {[]look{{-3500, 0, 100}, {-3600, 0, 105}}, ""},
		"duplicates of handshakes": {[]look{{100, 100, 100}, {220, 220, 220}}, ""},
		"connected again":          {[]look{{-3500, 0, 100}, {-3495, 0, 105}, {-3495, 110, 110}}, ""},
		"long ago":                 {[]look{{-3500, 0, 100}, {-3495, 0, 105}, {-3495, 0, 4000}}, ""},
	} {
		var l lockout
		for _, s := range row.looks {
			l.update(at(s.stamp), at(s.heard), at(s.now))
		}
		if l.active() != (row.want != "") || !strings.Contains(l.problem(), row.want) {
			t.Errorf("%s: active %v, %q", name, l.active(), l.problem())
		}
	}
}

// timestamp is the time as an initiation has it: without the low 24 bits of the nanoseconds (wireguard-go, tai64n.go).
func timestamp() time.Time {
	now := time.Now()
	return time.Unix(now.Unix(), int64(now.Nanosecond()&^(1<<24-1)))
}

// Initiations that were made before the last handshake are those of a peer whose clock went back.
func TestPeerWhoseClockWentBackIsNamedAndSetPeersLetsItIn(t *testing.T) {
	t.Parallel()
	a, b, port := NewPrivateKey(), NewPrivateKey(), freePort(t)
	wire, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer wire.Close()
	gateway := &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(port)}
	boot := func(to net.Addr) *end {
		return newEnd(t, "pmt-g", 0, b, Peer{Name: "gateway", PublicKey: a.Public(), Allowed: prefixes("10.0.0.0/8"), Endpoint: to.String()})
	}
	var early [lockoutAfter][]byte
	for i := range early {
		router := boot(wire.LocalAddr())
		buf := make([]byte, 200)
		_ = wire.SetReadDeadline(time.Now().Add(testwait.Deadline))
		n, err := wire.Read(buf)
		if err != nil {
			t.Fatal(err)
		}
		early[i], _ = buf[:n], router.Close()
		for sent := timestamp(); timestamp().Equal(sent); {
			time.Sleep(time.Millisecond)
		}
	}
	peers := []Peer{{Name: "router", PublicKey: b.Public(), Allowed: prefixes("10.9.0.2/32")}}
	server := newEnd(t, "pmt-f", port, a, peers...)
	router := boot(gateway)
	router.send(t, "10.9.0.2", "10.1.0.1", server)
	_ = router.Close() // its cleanup reports an error

	status := func() PeerStatus {
		server.poll(t.Context(), time.Now())
		return server.Status().Peers[0]
	}
	sendUntil := func(packet []byte, what string, done func() bool) {
		t.Helper()
		testwait.Until(t, func() error {
			if done() {
				return nil
			}
			if _, err := wire.WriteTo(packet, gateway); err != nil {
				t.Fatal(err)
			}
			return fmt.Errorf("not %s: %+v", what, status())
		})
	}
	sendUntil(early[0], "refused", func() bool { return !server.dev.Peers()[trust.ExchangeKey(b.Public())].StaleHandshake.IsZero() })
	if s := status(); s.LockedOut {
		t.Errorf("after one replay: %+v", s)
	}
	sendUntil(early[1], "named", func() bool { s := status(); return s.LockedOut && strings.Contains(s.Problem, "clock") })

	heard := status().Heard
	if err := server.SetPeers(peers); err != nil {
		t.Fatal(err)
	}
	sendUntil(early[1], "accepted", func() bool { s := status(); return s.Rx > 0 && s.Heard.After(heard) && !s.LockedOut })
}
