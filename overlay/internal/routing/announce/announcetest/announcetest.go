// Package announcetest gives tests a publisher without a running mesh.
package announcetest

import (
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// New returns a Publisher at 192.0.2.1:17946 that has published its first record. It adds "published" and
// "routes changed" to l.Calls.
func New(l *peerstest.Local, lans *router.LANs, routes []meshtypes.Route) *announce.Publisher {
	s := stub{l.Calls}
	p := announce.New(announce.Config{
		Self: l.Self, Report: l.Report, Registry: l.Registry, Sequence: statetest.Must(state.OpenSequence(l.Store)),
		Revocations: l.Revocations, Signers: l.Signers, PeerKeys: l.PeerKeys, Policies: l.Policies,
		LANs: lans, Host: s, Port: s, Listener: s, Routes: routes, Stale: loop.NewTrigger(),
	})
	return statetest.Must(p, p.PublishFirst())
}

type stub struct{ calls *peerstest.Calls }

func (stub) Endpoints() []netip.AddrPort {
	return []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:17946")}
}
func (stub) TLSPort() uint16                                             { return 0 }
func (s stub) RecordPublished(*record.Record)                            { s.calls.Add("published") }
func (s stub) LocalRoutesChanged()                                       { s.calls.Add("routes changed") }
func (stub) WithOwnAddresses(routes []meshtypes.Route) []meshtypes.Route { return routes }
func (stub) SetRelayLimits(*link.RelayLimits)                            {}

func (stub) Unenforced() error { return nil }
