package replicate

import (
	"bytes"
	"context"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/gossip"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	// maxRevocations is how many revocations are broadcast at a time. More arrive only at a gateway that is catching
	// up, and anti-entropy delivers them to any peer that lacks them.
	maxRevocations = 16
	// Records from disk or anti-entropy are forwarded at this rate. Many arrive at once only at a gateway that is
	// catching up, and its peers have them already.
	bulkRate, bulkBurst = 1, 64
)

// Broadcaster sends and receives the payloads of gossip: records, revocations and suspicions.
//
// A suspicion says that a gateway has stopped answering. The first peer to notice broadcasts it, and the others probe
// that gateway ahead of schedule, so views converge within seconds of a crash in a mesh of any size. Nothing else
// follows from a suspicion: a false one costs probes and small messages. Safe for concurrent use.
type Broadcaster struct {
	cfg  Config
	bulk *rate.Limiter
}

// NewBroadcaster returns a Broadcaster.
func NewBroadcaster(cfg Config) *Broadcaster {
	return &Broadcaster{cfg: cfg, bulk: rate.NewLimiter(bulkRate, bulkBurst)}
}

// Receive handles a payload, never empty, that a peer has broadcast or forwarded. It is gossip.Config.OnUser.
func (b *Broadcaster) Receive(from trust.GatewayID, payload []byte) {
	switch payload[0] {
	case byte(wire.Suspicion):
		b.receiveSuspicion(from, payload)
	case byte(wire.Revocation), byte(wire.Epoch):
		if err := b.cfg.Registry.MergeRevocations([][]byte{payload}); err != nil {
			b.cfg.Report.Log.Debug("revocation refused", "err", err)
		}
	default:
		if r, err := b.cfg.Registry.Offer(payload, peers.FromGossip); err == nil && r.ID == from { // the registry counts refusals
			b.correct(r, payload)
		}
	}
}

// correct broadcasts the current record of a gateway that has sent a superseded record of its own. That gateway was
// restored or cloned, and none of its changes takes effect until it has seen the current record.
func (b *Broadcaster) correct(r *record.Record, sent []byte) {
	if current, ok := b.cfg.Registry.Get(r.ID); ok && !bytes.Equal(current.Raw, sent) && current.Order().Compare(r.Order()) >= 0 && b.bulk.Allow() {
		b.SendRecord(current)
	}
}

// SendRecord broadcasts a record. One that is too large for a datagram spreads by anti-entropy only.
func (b *Broadcaster) SendRecord(r *record.Record) {
	if !r.Leaf() {
		b.send(r.Raw, r.ID.String())
	}
}

// ForwardRecord broadcasts a record that the registry has accepted.
func (b *Broadcaster) ForwardRecord(r *record.Record, from peers.Source) {
	if from != peers.FromDisk && from != peers.FromAntiEntropy || b.bulk.Allow() {
		b.SendRecord(r)
	}
}

// SendRevocations broadcasts new revocations and CA epochs.
func (b *Broadcaster) SendRevocations(raws [][]byte) {
	for _, raw := range raws[:min(len(raws), maxRevocations)] {
		b.send(slices.Clone(raw), string(raw))
	}
}

// SendSuspicion broadcasts that a peer has stopped answering, unless that was just reported.
func (b *Broadcaster) SendSuspicion(id trust.GatewayID) {
	if payload, err := trust.EncodeSuspicion(id); err == nil && !b.cfg.Registry.OnDemand(id) && b.cfg.Peers.Suspect(id, false) {
		b.send(payload, "suspicion "+id.String())
	}
}

func (b *Broadcaster) send(payload []byte, key string) {
	if b.cfg.Self.Certificate().Leaf {
		return
	}
	if err := b.cfg.Gossip.Broadcast(payload, key); err != nil {
		b.cfg.Report.Count("gossip.not-broadcast")
	}
}

// receiveSuspicion probes the suspect and forwards the suspicion, if the suspect still counts as alive here.
func (b *Broadcaster) receiveSuspicion(from trust.GatewayID, payload []byte) {
	id, reporter, err := trust.DecodeStandbyReport(payload)
	switch {
	case err != nil:
		b.cfg.Report.Count("suspicion.format")
	case reporter == trust.GatewayID{} && b.cfg.Registry.OnDemand(from):
		b.cfg.Report.Count("suspicion.leaf")
	case reporter != trust.GatewayID{}:
		b.receiveStandbyReport(from, reporter, id)
	case b.cfg.Peers.Suspect(id, true):
		b.cfg.Report.Count("suspicion.news")
		b.cfg.Prober.OnSuspicion(id)
		b.send(payload, "suspicion "+id.String())
	}
}

// receiveStandbyReport accepts that a gateway is down from another gateway of its site, which could take over its
// routes anyway. The sender must have the capability: an older release forwards reports that others forged in its name.
func (b *Broadcaster) receiveStandbyReport(from, reporter, id trust.GatewayID) {
	sender, known := b.cfg.Registry.Get(from)
	failed, _ := b.cfg.Registry.Get(id)
	if !known || failed == nil || from != reporter || sender.Capabilities&record.ReportsFailure == 0 || !peers.SameSite(sender.Chain, failed.Chain) {
		b.cfg.Report.Count("suspicion.witness")
		return
	}
	b.cfg.Prober.OnStandbyReport(id)
}

// rejoinInterval is the mean time between two comparisons of memberlist's members with the results of probes.
const rejoinInterval = 2 * time.Second

// Run repairs memberlist's view until ctx ends, because memberlist never heals a partition by itself. Each pass
// joins one peer that answers probes but is no member, and probes one member that does not answer.
func (b *Broadcaster) Run(ctx context.Context) error {
	if b.cfg.Self.Certificate().Leaf {
		return nil
	}
	for b.cfg.Activity.Sleep(ctx, loop.Coarse(b.cfg.Registry.Scale(rejoinInterval/2+rand.N(rejoinInterval)))) {
		members := make(map[trust.GatewayID]bool)
		for _, id := range b.cfg.Gossip.Members() {
			members[id] = true
		}
		var absent, down []trust.GatewayID
		size := Crowd{b.cfg.Registry, b.cfg.Peers}.Size()
		for id, alive := range b.cfg.Peers.All() {
			switch {
			case alive && !members[id] && gossip.Near(b.cfg.Self.ID, id, size) && !b.cfg.Registry.OnDemand(id):
				absent = append(absent, id)
			case !alive && members[id] && !b.cfg.Registry.Metered(id):
				down = append(down, id)
			}
		}
		slices.SortFunc(absent, trust.GatewayID.Compare)
		slices.SortFunc(down, trust.GatewayID.Compare)
		if len(absent) > 0 {
			b.cfg.Gossip.Join([]trust.GatewayID{absent[rand.IntN(len(absent))]})
		}
		if len(down) > 0 {
			// Another gateway reaches it. A false hint costs an occasional probe.
			b.cfg.Prober.ProbeAll(down[rand.IntN(len(down))])
		}
	}
	return nil
}

// Crowd implements gossip.Crowd: it tells gossip how large the mesh is and picks the recipients of broadcasts.
type Crowd struct {
	Registry *peers.Registry
	Peers    *peers.Table
}

// Size returns the number of gateways of a large mesh, and 0 for a small one.
func (c Crowd) Size() int {
	if !c.Registry.Large() {
		return 0
	}
	return c.Registry.Size()
}

// Addr is gossip.Config.Addr. memberlist knows no leaves, and that of a leaf knows no other member.
func (c Crowd) Addr(id trust.GatewayID) (netip.Addr, bool) {
	if c.Registry.OnDemand(id) {
		return netip.Addr{}, false
	}
	return c.Registry.OverlayAddr(id)
}

// Draw returns up to n random peers that answer probes.
func (c Crowd) Draw(n int) []trust.GatewayID { return c.Registry.Draw(n, c.Peers.Alive) }

// Monitored is gossip.Config.Monitored. Probes find a failure sooner than memberlist does, except in a large mesh.
func (c Crowd) Monitored(id trust.GatewayID) bool {
	return c.Peers.Alive(id) && (!c.Registry.Large() || c.Registry.Metered(id))
}
