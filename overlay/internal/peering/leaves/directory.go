package leaves

import (
	"context"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// Every gateway that serves leaves has the records of all leaves: the directory. The first home gateway of a leaf sends
// each new record to the other serving gateways at once. Periodic exchanges between random pairs of those gateways
// (anti-entropy) deliver the records that were lost, or that exceeded floodRate.

const (
	// floodRate is how many records a second a gateway sends to all others: half of what package gossip accepts from one
	// peer. Anti-entropy delivers the rest.
	floodRate = 25
	// directoryInterval is the mean time between two exchanges of the directory.
	directoryInterval = 10 * time.Second
)

// LeafAccepted handles a new record of a leaf, and updates or closes the session with that leaf. If this gateway is the
// first home gateway of the leaf, LeafAccepted sends the record to all gateways that serve leaves.
func (s *Service) LeafAccepted(r *record.Record) {
	s.switchMu.Lock()
	if current, ok := s.cfg.Registry.Directory().Get(r.ID); ok && s.IsPeer(r) {
		s.cfg.Registry.Activate(current)
		if current.Left {
			s.closeLocked(r.ID)
		}
	}
	s.switchMu.Unlock()
	if !s.serves {
		return
	}
	if own := s.cfg.Publisher.Own(); own != nil && !hasLeaves(own) {
		s.cfg.Publisher.Trigger() // This gateway's record must announce record.HasLeaves.
	}
	isFirstHome := len(r.Homes) > 0 && r.Homes[0] == s.cfg.Self.ID
	if isFirstHome && s.floodLimit.Allow() {
		for _, gateway := range s.cfg.Registry.Find((*record.Record).Serves) {
			s.send(gateway.ID, r.Raw)
		}
	}
}

// ServeDirectory answers an exchange of the directory, between gateways that serve leaves. The caller closes conn.
func (s *Service) ServeDirectory(peer trust.GatewayID, conn net.Conn) {
	if r, ok := s.member(peer); !s.serves || !ok || !r.Serves() {
		s.cfg.Report.Count("leaf.directory-refused")
		return
	}
	s.cfg.Directory.Serve(peer, conn)
}

// PeerRemoved drops the state of a member that is no longer a peer.
func (s *Service) PeerRemoved(id trust.GatewayID) { s.cfg.Directory.Forget(id) }

// runDirectory periodically exchanges the directory with one random gateway that serves leaves and answers probes.
// While the directory is empty, only gateways that announce leaves are chosen, so a mesh without leaves has no exchanges.
func (s *Service) runDirectory(ctx context.Context) {
	for {
		pause := loop.Coarse(directoryInterval/2 + rand.N(directoryInterval))
		if s.cfg.Registry.Directory().Len() == 0 {
			pause = loop.Aligned(directoryInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-s.wakeDirectory:
		case <-time.After(pause):
		}
		s.listSites()
		empty := s.cfg.Registry.Directory().Len() == 0
		if empty && hasLeaves(s.cfg.Publisher.Own()) {
			s.cfg.Publisher.Trigger() // This gateway's record must withdraw record.HasLeaves.
		}
		partners := s.cfg.Registry.Find(func(r *record.Record) bool { return r.Serves() && (!empty || hasLeaves(r)) })
		partners = slices.DeleteFunc(partners, func(r *record.Record) bool { return !s.cfg.Peers.Alive(r.ID) })
		for _, r := range peers.Sample(partners, 1) {
			err := s.cfg.Directory.Sync(ctx, r.ID)
			if err != nil && ctx.Err() == nil {
				s.cfg.Report.Count("entropy.failed")
			}
			s.mu.Lock()
			s.hasDirectory = s.hasDirectory || err == nil
			s.mu.Unlock()
		}
	}
}
