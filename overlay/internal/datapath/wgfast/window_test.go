package wgfast

import (
	"testing"
	"testing/synctest"
	"time"
)

// initiations returns how many initiations were sent since the last call of took.
func (p *network) initiations() (n int) {
	for _, d := range p.took() {
		if typeOf(d.b) == typeInitiation {
			n++
		}
	}
	return n
}

// initiateToSilentPeers adds peers that never answer, and asks for a handshake with each.
func initiateToSilentPeers(t *testing.T, s *host, count int) (keys []Key) {
	t.Helper()
	for i := range count {
		key := mustIdentity(t, byte(10+i)).public
		if err := s.AddPeer(key, Key{}, testEndpoint(99)); err != nil {
			t.Fatal(err)
		}
		s.Restart(key)
		keys = append(keys, key)
	}
	return keys
}

func TestHandshakesInProgressAreBounded(t *testing.T) {
	inBubble(t, func(t *testing.T, p *network, a, b *host) {
		initiateToSilentPeers(t, a, 2*windowSize)
		a.send(b)
		for round := range 2 {
			if got := p.initiations(); got != windowSize {
				t.Errorf("round %d has %d initiations, want %d", round, got, windowSize)
			}
			time.Sleep(windowTimeout) // virtual
		}
		if got := b.arrived(); got != 1 {
			t.Errorf("%d packets arrived after their wait for the window, want 1", got)
		}
	})
}

func TestCompletedHandshakeMakesRoomAtOnce(t *testing.T) {
	inBubble(t, func(t *testing.T, p *network, a, b *host) {
		c := p.newHost(t, 3)
		addPeers(t, a, c)
		silent := initiateToSilentPeers(t, a, windowSize)
		a.send(b)
		a.send(c)
		if got := b.arrived() + c.arrived(); got != 0 {
			t.Fatalf("%d packets arrived although the window is full", got)
		}
		a.RemovePeer(silent[0])
		if got := b.arrived() + c.arrived(); got != 2 {
			t.Errorf("%d packets arrived through one free place, want 2", got)
		}
	})
}

func TestWindowShrinksAndWaitsLongerUnderOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := handshakeWindow{slack: func() time.Duration { return time.Second }}
		places := func() (n int) {
			for w.takePlaceLocked(new(Peer)) {
				n++
			}
			return n
		}
		first := places()
		time.Sleep(windowTimeout) // virtual
		early := places()
		time.Sleep(slackFactor * time.Second) // virtual
		if late := places(); first != windowSize/4 || early != 0 || late != first {
			t.Errorf("%d places at first, %d after the usual timeout, and %d after the longer timeout", first, early, late)
		}
	})
}
