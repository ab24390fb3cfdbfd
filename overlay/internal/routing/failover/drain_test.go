package failover

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// slowPeers confirm a record after a delay.
type slowPeers struct {
	Listener
	delay time.Duration
}

func (p slowPeers) Deliver(context.Context, trust.GatewayID) error {
	time.Sleep(p.delay) // virtual
	return nil
}

func TestDrainedGatewayStaysActiveUntilPeersHaveItsRecord(t *testing.T) {
	for delay, want := range map[time.Duration]time.Duration{time.Second: time.Second, time.Minute: 3 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			s, l, _ := newPair()
			l.SetPath(l.Add(l.CA.Gateway("gw-two", "two").Record()).ID, "192.0.2.20:17946", true)
			s.cfg.Listener = slowPeers{s.cfg.Listener, delay}
			done := make(chan error)
			go func() { done <- s.SetDrained(t.Context(), true) }()
			time.Sleep(want - time.Millisecond) // virtual
			before := s.Active(lan)
			time.Sleep(2 * time.Millisecond) // virtual
			if after := s.Active(lan); before != "gw-one" || after != "gw-standby" {
				t.Errorf("peers confirm after %v: %s is active before %v and %s afterwards, want gw-one and gw-standby", delay, before, want, after)
			}
			if err := <-done; err != nil {
				t.Error(err)
			}
		})
	}
}
