package health

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
)

// livePeer is the prober and the key service for a peer that answers probes. It counts the reactions to a failure.
type livePeer struct {
	*path.Prober
	slow      bool
	reactions int
}

func (p *livePeer) Path(trust.GatewayID) (path.Path, bool) {
	return path.Path{Alive: true, Slow: p.slow}, true
}

func (p *livePeer) Suspect(trust.GatewayID)            { p.reactions++ }
func (p *livePeer) Block(trust.GatewayID)              { p.reactions++ }
func (p *livePeer) OnHandshakeFailure(trust.GatewayID) { p.reactions++ }

func TestMissingHandshakeOfASlowPeerCausesNoFurtherWork(t *testing.T) {
	for _, slow := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			l, peer := peerstest.New(), &livePeer{slow: slow}
			r := l.Add(l.CA.Gateway("gw-two", "two").Record(func(r *record.Record) { r.Capabilities = record.CarriesData }))
			m := New(Config{Registry: l.Registry, Prober: peer, Keys: peer})
			for initiations := range uint64(12) {
				m.check(r.ID, map[trust.ExchangeKey]wgdev.PeerStats{r.WireGuard: {Tx: initiations * initiationSize}})
				time.Sleep(rekeyTimeout) // virtual
			}
			if reacted := peer.reactions > 0; reacted == slow {
				t.Errorf("slow %v: %d reactions to a minute without a handshake", slow, peer.reactions)
			}
		})
	}
}
