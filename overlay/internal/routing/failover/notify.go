package failover

import (
	"context"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/gossip"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// Notify sends its datagram several times, because datagrams get lost. The pauses let peers react while this gateway
// still forwards.
const (
	noticeCount = 3
	noticePause = 60 * time.Millisecond
)

// Notify sends an encoded object, such as a record or a failure report, straight to every live peer. It sends
// noticeCount times, with a pause after each round. It also works after gossip has stopped.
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
	revocations := s.cfg.Revocations.Against(r.Chain)
	if len(revocations) == 0 || !s.cfg.Peers.Alive(r.ID) {
		return
	}
	if packet, err := gossip.Datagram(revocations[0]); err == nil {
		_ = s.cfg.Listener.SendGossip(r.ID, packet) // the port counts errors
	}
}

// PeerDown is called when a peer with fast failure detection stops answering. If the peer is a gateway of this site,
// PeerDown queues a report to all peers.
//
// The report speeds up the failover. Other sites use fast failure detection only while they send to a
// gateway. The gateway's standby always uses fast detection, and so may notice the failure first.
func (s *Site) PeerDown(id trust.GatewayID) {
	r, known := s.cfg.Registry.Get(id)
	if !known || !peers.SameSite(r.Chain, s.cfg.Self.Chain()) {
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
