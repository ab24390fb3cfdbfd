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

// fileHandedOver tells the next start that the shutdown was graceful, so that peers do not hold this gateway down.
// handOver writes the file, and Run deletes the file holdDown after the start.
const fileHandedOver = "handed-over"

// Notify sends its datagram several times, because datagrams get lost. The pauses let peers react while this gateway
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
	// If this run ends in a crash, the next start must not find the marker of the previous shutdown.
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
	hasStandby := func(p netip.Prefix) bool { return len(candidates[p]) > 0 }
	handed := s.cfg.Publisher.SetPriority(hasStandby, router.LastResort)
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

// NotifyRevoked sends a revoked peer its revocation, before the peer is removed from the port. If the datagram is lost,
// the peer learns of the revocation when its next introduction is refused.
func (s *Site) NotifyRevoked(r *record.Record) {
	revocations := s.cfg.Registry.RevocationsAgainst(r.Chain)
	if len(revocations) == 0 || !s.cfg.Peers.Alive(r.ID) {
		return
	}
	if packet, err := gossip.Datagram(revocations[0]); err == nil {
		_ = s.cfg.Listener.SendGossip(r.ID, packet) // the port counts errors
	}
}

// PeerDown is called when a peer with fast failure detection stops answering. If the peer is a gateway of this site and
// the mesh is large, PeerDown queues a report to all peers. In a large mesh, other sites use fast failure detection only
// while they send to a gateway, whereas the gateway's standby always uses it.
func (s *Site) PeerDown(id trust.GatewayID) {
	r, known := s.cfg.Registry.Get(id)
	if !known || !s.cfg.Registry.Large() || !peers.SameSite(r.Chain, s.cfg.Self.Chain()) {
		return
	}
	select {
	case s.down <- id:
	default: // The queue is full. The peers' own probes will detect the failure.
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
