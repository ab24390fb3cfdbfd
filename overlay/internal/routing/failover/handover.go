package failover

import (
	"context"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/gossip"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// fileHandedOver exists after a graceful shutdown, until peers would no longer hold this gateway down.
const fileHandedOver = "handed-over"

// A notice is sent several times because datagrams get lost. The pauses let peers act on it while this gateway
// still forwards.
const (
	noticeCount = 3
	noticePause = 60 * time.Millisecond
)

// Run hands the prefixes over when ctx ends, before the device and the port are closed.
func (s *Site) Run(ctx context.Context) error {
	defer s.handOver()
	if !loop.Sleep(ctx, holdDown) {
		return nil
	}
	// The next shutdown may be a crash.
	if err := s.cfg.Self.Store.Delete(fileHandedOver); err != nil {
		s.cfg.Report.Log.Debug("marker of the last shutdown not removed", "err", err)
	}
	<-ctx.Done()
	return nil
}

// handOver announces the prefixes that have a live standby with the worst priority. Peers then move their routes
// before this gateway stops, and do not hold it down as after a crash. Withdrawing the prefixes would not do: if
// both gateways of a pair stop together, packets would follow the default route, unencrypted.
func (s *Site) handOver() {
	candidates := s.candidates()
	log := s.cfg.Report.Log
	handed := s.cfg.Publisher.SetPriority(func(p netip.Prefix) bool { return len(candidates[p]) > 0 }, router.LastResort)
	if len(handed) == 0 {
		return
	}
	s.cfg.Host.WithdrawOwnAddresses() // the standby routes to this host from now on
	log.Info("other gateways of this site take over", "routes", handed)
	if err := s.cfg.Publisher.Publish(); err != nil {
		log.Warn("shutdown not announced", "err", err)
		return
	}
	if err := s.cfg.Self.Store.Save(fileHandedOver, nil); err != nil {
		log.Debug("shutdown marker not written", "err", err) // the next start counts as one after a crash
	}
	s.Notify(s.cfg.Publisher.Own().Raw, noticePause)
}

// Notify sends an object straight to every live peer. It also works after gossip has stopped.
func (s *Site) Notify(object []byte, pause time.Duration) {
	packet, err := gossip.Datagram(object)
	if err != nil {
		s.cfg.Report.Log.Debug("peers not notified", "err", err) // their probes detect the change
		return
	}
	live := s.livePeers()
	for range noticeCount {
		for _, id := range live {
			_ = s.cfg.Listener.SendGossip(id, packet) // the port counts errors
		}
		<-time.After(pause)
	}
}

// NotifyRevoked sends a peer its revocation, before it is removed from the port. If the datagram is lost, the peer
// learns it after its next introduction is refused.
func (s *Site) NotifyRevoked(r *record.Record) {
	if revocations := s.cfg.Registry.RevocationsAgainst(r.Chain); len(revocations) > 0 && s.cfg.Peers.Alive(r.ID) {
		if packet, err := gossip.Datagram(revocations[0]); err == nil {
			_ = s.cfg.Listener.SendGossip(r.ID, packet) // the port counts errors
		}
	}
}

// PeerDown takes a closely probed peer that stopped answering. In a large mesh, peers probe a gateway closely only
// while they send to it. Its standby always does, and reports its failure to all.
func (s *Site) PeerDown(id trust.GatewayID) {
	if r, ok := s.cfg.Registry.Get(id); ok && s.cfg.Registry.Large() && peers.SameSite(r.Chain, s.cfg.Self.Chain()) {
		select {
		case s.down <- id:
		default: // the peers' own probes detect it
		}
	}
}

// ReportFailures sends the reports of PeerDown until ctx ends.
func (s *Site) ReportFailures(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case id := <-s.down:
			if b, err := trust.EncodeStandbyReport(id, s.cfg.Self.ID); err == nil {
				s.Notify(b, noticePause)
			}
		}
	}
}
