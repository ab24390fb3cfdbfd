package core

import (
	"encoding/binary"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/enrol"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/membership"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/stream"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/gossip"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/mtu"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/replicate"
)

// buildTransports builds the components that run on the UDP port and need neither the host nor the device. Beside
// WireGuard, that port carries all control traffic: probes, QUIC streams and gossip.
//
// A component gets e or a method of e to call the components that are built later. Such a method looks its component up
// in the Mesh at the time of the call.
func (m *Mesh) buildTransports() error {
	e := events{m}
	m.port.Handle(e)
	if err := m.buildPeers(e); err != nil {
		return err
	}
	if err := m.buildStreams(e); err != nil {
		return err
	}
	if err := m.buildGossip(e); err != nil {
		return err
	}
	return m.buildMembership(e)
}

// buildPeers builds the path prober and the peer table.
func (m *Mesh) buildPeers(e events) (err error) {
	m.prober = path.New(path.Config{
		Send:         m.port,
		Keepalive:    m.port.SendKeepalive,
		Measured:     m.port.SetRTT,
		Long:         m.port.Long,
		SendFramed:   m.port.SendFramedProbe,
		SecondPort:   e.secondPort,
		Self:         m.self.ID,
		Seed:         binary.BigEndian.Uint64(m.self.ID[8:]),
		Loopback:     m.cfg.Device != DeviceTUN,
		MTUSizes:     mtu.ProbeSizes(m.cfg.MTU),
		MTURelayed:   mtu.Relayed(m.cfg.MTU) + mtu.Overhead,
		Allowed:      e.candidateAllowed,
		OnChange:     e.pathChanged,
		OnBoot:       e.bootSeen,
		OnObserved:   e.observed,
		Metered:      m.cfg.Metered,
		Leaf:         m.self.Certificate().Leaf,
		AwaitUse:     m.port.AwaitUse,
		Untranslated: e.untranslated,
		Control:      m.control,
		Logger:       m.report.Log,
	})
	m.prober.SetRules(m.cfg.Paths)
	m.port.OnUse(link.Users{Any: e.peerUsed, Long: m.prober.Measure})
	m.peers, err = peers.OpenTable(m.registry, m.port, m.prober, e)
	return err
}

// buildStreams builds the QUIC transport between gateways, with a handler for each type of stream.
func (m *Mesh) buildStreams(e events) (err error) {
	m.streams, err = stream.New(stream.Config{
		Conn:      m.port.StreamConn(),
		Identity:  m.self.Keys.Identity,
		Introduce: e.introduction,
		Verify:    e.introduced,
		Enrol:     e.enrolment,
		Path:      e.streamPath,
		RTT:       e.streamRTT,
		Proven:    m.peers.IsLiveEndpoint,
		Stopped:   e.peerStopped,
		Refused:   e.streamRefused,
		Handlers: map[byte]stream.Handler{
			stream.TypeAntiEntropy: e.antiEntropyStream,
			stream.TypeContents:    e.contentsStream,
			stream.TypeGossip:      e.gossipStream,
			stream.TypeAPI:         e.apiStream,
			stream.TypeDirectory:   e.directoryStream,
			stream.TypeDNS:         e.dnsStream,
		},
		Logger: m.report.Log,
	})
	return err
}

// buildGossip builds the gossip between gateways, in which leaves take no part. crowd tells gossip how large the mesh is,
// and picks the recipients of broadcasts.
func (m *Mesh) buildGossip(e events) (err error) {
	crowd := replicate.Crowd{Registry: m.registry, Peers: m.peers}
	m.gossip, err = gossip.New(gossip.Config{
		Self:      m.self.ID,
		Addr:      crowd.Addr,
		Outside:   m.registry.OnDemand,
		Alone:     m.self.Certificate().Leaf,
		Crowd:     crowd,
		Monitored: crowd.Monitored,
		Activity:  m.activity,
		Control:   m.control,
		Send:      e.SendGossip,
		Open:      e.openGossipStream,
		OnUser:    e.gossipReceived,
		OnHint:    e.memberChanged,
		Logger:    m.report.Log,
	})
	return err
}

// buildMembership builds the RPC between gateways, and the components that issue and renew certificates.
func (m *Mesh) buildMembership(e events) (err error) {
	m.api = peerapi.New(peerapi.Config{
		Self:    m.self,
		Report:  m.report,
		Streams: m.streams,
		RTT:     e.streamRTT,
		Handler: peerapi.EphemeralFilter{
			Next:     e,
			Self:     m.self.ID,
			Registry: m.registry,
			Report:   m.report,
			Trusted:  m.cfg.TrustEphemeral,
			Strict:   m.cfg.Strict,
		},
	})
	m.membership, err = membership.Open(membership.Config{
		Self:        m.self,
		Report:      m.report,
		Registry:    m.registry,
		Revocations: m.db.Revocations,
		Signers:     m.db.Signers,
		Peers:       m.peers,
		API:         m.api,
		Listener:    e,
		Lifetime:    m.cfg.CertificateLifetime,
		Stopped:     m.stopped,

		SeedNames: slices.Concat(m.cfg.EndpointNames, m.cfg.SeedNames),
	})
	m.enrol = enrol.New(enrol.Config{
		Self:       m.self,
		Report:     m.report,
		Registry:   m.registry,
		Policies:   m.db.Policies,
		Prober:     m.prober,
		Streams:    m.streams,
		Membership: m.membership,
	})
	return err
}
