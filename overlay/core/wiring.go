package core

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/stream"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/health"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// events is the listener of every component. A component calls the components below it directly. Every call to a
// component above it or beside it passes through a method in this file.
//
// The methods are grouped by their caller. The heading of a group names the interface or the Config that documents when
// each method is called. These calls recur:
//
//   - Trigger schedules a pass of a component's loop, and does not wait for the pass.
//   - activity.Note records that the gateway is not idle, so that the polling loops run at their full rate.
//   - saver.Dirty schedules a write of the state that must survive a crash, and saver.Stale a rate-limited write.
//   - publisher.CheckMembership finds out whether this gateway was revoked, or replaced by another machine.
//   - leaves.WakeWatchers tells the leaves of this home gateway of a change, and closes the sessions with revoked members.
//   - port.ClearSources makes the UDP port learn its source addresses again.
//
// The registry holds the records. The publisher signs this gateway's own record. The reconciler applies peers, routes and
// rules to the device and the host. Anti-entropy compares the records with a peer, and fetches the missing records.
// m.hooks is set only in a simulation.
type events struct{ m *Mesh }

// From the stores: meshdb.Listener.

// RecordAccepted passes a new record of another member to the components, schedules its storage, and forwards it to
// the peers.
func (e events) RecordAccepted(r *record.Record, from peers.Source) {
	m := e.m
	if m.hooks.Accepted != nil {
		m.hooks.Accepted(r)
	}
	if m.leaves.IsPeer(r) {
		m.peers.Set(r)
	}
	if r.Leaf() { // the record of a leaf is neither stored nor gossiped
		m.reconciler.Trigger()
		return
	}
	m.leaves.GatewayAccepted(r)
	m.membership.RecordAccepted(r)
	m.connsync.RecordAccepted(r)
	m.acl.NoteIssuer(r)
	m.acl.NoteRecord(r)
	if r.Chain.Certificate.Gateway == m.self.Certificate().Gateway { // another machine may have replaced this gateway
		m.publisher.CheckMembership()
	}
	m.reconciler.Trigger() // until this pass, the packets for a new prefix follow the default route
	if m.registry.ChangesMembership(r) {
		m.saver.Dirty.Fire() // the change must survive a crash
	} else {
		m.saver.Stale.Fire() // a crash may lose the change
	}
	m.broadcaster.ForwardRecord(r, from)
}

func (e events) LeafAccepted(r *record.Record) { e.m.leaves.LeafAccepted(r) }

// GatewayRemoved drops a peer whose certificate was revoked or has expired. It first tells a revoked peer of the revocation.
func (e events) GatewayRemoved(id GatewayID) {
	m := e.m
	if r, ok := m.registry.Get(id); ok && m.peers.Knows(id) { // an expired gateway has no record any more
		// Ephemeral members are not reported, because one cancelled ticket may revoke hundreds of them.
		if c := r.Chain.Certificate; !c.Ephemeral {
			m.report.Log.Warn("gateway was removed from the mesh", "peer", c.Gateway, "site", c.Site)
			m.report.Emit(Event{Kind: EventRemoved, Gateway: c.Gateway, Site: c.Site, Text: "its certificate is revoked"})
		}
		m.site.NotifyRevoked(r)
	}
	m.peers.Remove(id)
	m.reconciler.Expedite() // an overload must not delay a revocation
	m.saver.Stale.Fire()
}

// RevocationsAdded spreads new signed revocations, which may also concern this gateway.
func (e events) RevocationsAdded(raws [][]byte) {
	e.m.broadcaster.SendRevocations(raws)
	e.m.leaves.WakeWatchers()
	e.m.publisher.CheckMembership()
	e.m.membership.Trigger()
	e.m.acl.Trigger() // the key of a revoked issuer is revoked too
}

// SignersChanged handles a new version of a signer list, which names the issuers that may sign an organisation's Document.
func (e events) SignersChanged() {
	e.m.leaves.WakeWatchers() // a signer list may revoke gateways too
	e.m.publisher.CheckMembership()
	e.m.membership.Trigger()
	e.m.acl.Trigger()
	e.PolicyChanged()
}

// OwnRecordSeen handles a record of this gateway that is newer than any that this run has signed, as after a restore
// from a backup.
func (e events) OwnRecordSeen(r *record.Record) {
	e.m.reconciler.Trigger()
	e.m.membership.OwnRecordSeen(r)
	e.m.publisher.Supersede(r)
	e.m.publisher.CheckMembership()
	e.m.acl.Trigger() // the record may reveal a lost ACL
}

// From the peer table: peers.TableListener.

func (e events) PeerUpdated(r *record.Record) {
	e.m.activity.Note()
	e.m.prober.SetTraits(r.ID, traitsOf(r))
	e.m.teardown.PeerUpdated(r)
	e.m.discovery.UpdateCandidates(r)
}

func (e events) PeerRemoved(id GatewayID) {
	e.m.discovery.Forget(id)
	e.m.streams.Disconnect(id)
	e.m.antiEntropy.Forget(id)
	e.m.broadcaster.Forget(id)
	e.m.leaves.PeerRemoved(id)
	e.m.psk.Forget(id)
	e.m.names.Forget(id)
	e.m.forgetAESFilter(id)
	e.m.teardown.PeerRemoved(id)
}

// PeerAlive handles a peer that has started or stopped answering probes.
func (e events) PeerAlive(id GatewayID, alive bool) {
	e.m.activity.Note()
	if e.m.hooks.Reachable != nil {
		e.m.hooks.Reachable(id, alive)
	}
	if awaited := e.m.leaves.PeerAlive(id, alive); awaited { // a program waits for the peer
		e.m.reconciler.Expedite()
	}
	e.m.replicas.Trigger()
	e.m.teardown.PeerAlive(id, alive)
	if alive {
		e.m.membership.PeerUp(id)
		if r, known := e.m.registry.Get(id); known {
			e.m.acl.NoteRecord(r)
		}
		return
	}
	// The peer may have failed, or this gateway's uplink may have.
	e.m.broadcaster.SendSuspicion(id)
	e.m.uplinks.Trigger()
}

// PeerRestarted handles a peer that has lost its WireGuard session. It drops the preshared key, renews a session in use, and
// tells the teardown service that the peer's previous run has ended.
func (e events) PeerRestarted(id GatewayID, key trust.ExchangeKey) {
	e.m.activity.Note()
	e.m.psk.Forget(id)
	e.m.health.Restarted(id)
	e.m.forgetAESFilter(id)
	if e.m.mayHaveSession(id) {
		if err := e.m.device.Restart(key); err != nil && !errors.Is(err, wgdev.ErrNoPeer) {
			e.m.report.Log.Debug("session of a restarted peer not renewed", "peer", id.Short(), "err", err)
		}
	}
	e.m.settle()
	e.m.teardown.PeerRestarted(id)
	e.m.settle()
}

// PeersChanged schedules a pass of the reconciler. idle says that only an unused path went down, so the pass can wait.
func (e events) PeersChanged(idle bool) {
	e.m.activity.Note()
	if idle {
		e.m.reconciler.TriggerLater()
	} else {
		e.m.reconciler.Trigger()
	}
}

func (e events) PeerIntroduced(r *record.Record) {
	e.m.activity.Note()
	e.m.discovery.UpdateCandidates(r)
}

func (e events) PeerReached() { e.m.antiEntropy.Trigger() } // either side may have missed records

// EndpointsUnsaved schedules a write of the peer table. The write is urgent if this gateway would otherwise not know the
// peer's current endpoint after a crash.
func (e events) EndpointsUnsaved(id GatewayID) {
	if e.m.peers.HasUnsavedEndpoint(id) {
		e.m.saver.Dirty.Fire()
	} else {
		e.m.saver.Stale.Fire()
	}
}

func (e events) ReflexiveAddressChanged() {
	e.m.activity.Note()
	e.m.publisher.Trigger()
}

func (e events) InDevice(id GatewayID) bool { return e.m.reconciler.HasPeer(id) }

// From the UDP port: link.Handler and link.Users.

// Probe handles a reply to a probe, and reports whether the reply answers an outstanding challenge. The measurement and
// the shaper send probes of their own, so they get the reply before the prober does.
func (e events) Probe(from via.Path, peer GatewayID, p link.Probe) bool {
	if e.m.measure.ProbeReply(peer, p.Challenge) || e.m.shaping.ProbeReply(peer, p) {
		return true
	}
	// p.Defect holds two things. The prober gets the defect that the peer sees on the path, such as loss. The health
	// monitor gets NoTunnelFlag, which says that the peer cannot send WireGuard packets to this gateway.
	e.m.prober.OnReport(peer, p.Challenge, path.Defect(p.Defect&^health.NoTunnelFlag), p.Slack)
	if !e.m.prober.Reply(from, peer, p.Challenge, p.Boot, p.Observed) {
		return false
	}
	e.m.peers.KeyValidated(peer, p.WireGuard)
	e.m.health.Replied(peer, p.Defect&health.NoTunnelFlag != 0)
	return true
}

var _ link.Responder = events{}

// Answer decides whether a peer's probe gets a reply, and what the reply reports. It adds NoTunnelFlag to the defect
// if this gateway has no live path to the peer, or if the device lacks the peer.
func (e events) Answer(peer GatewayID, from via.Path) (defect uint8, slack time.Duration, reply bool) {
	d, reply := e.m.prober.Answer(peer, from)
	if !e.m.peers.Alive(peer) || !e.m.reconciler.HasPeer(peer) {
		d |= health.NoTunnelFlag
	}
	return uint8(d), e.m.control.Slack(), reply
}

func (e events) OnProbe(peer GatewayID, boot trust.BootID) {
	e.m.prober.OnProbe(peer, boot)
	e.m.health.Probed(peer)
}

func (e events) OnProbeFrom(peer GatewayID, from via.Path) { e.m.prober.OnProbeFrom(peer, from) }

func (e events) OnAESFilter(peer GatewayID) { e.m.noteAESFilter(peer) }

// Gossip delivers a gossip datagram of a peer. A simulation may replace the datagram with any number of others.
func (e events) Gossip(peer GatewayID, _ trust.BootID, b []byte) {
	if e.m.hooks.GossipIn == nil {
		e.m.gossip.Packet(peer, b)
		return
	}
	for _, other := range e.m.hooks.GossipIn(peer, b) {
		e.m.gossip.Packet(peer, other)
	}
}

// peerUsed is called for the first packet that is sent to a peer after each probe. It must not block.
func (e events) peerUsed(id GatewayID) {
	e.m.activity.Note()
	e.m.prober.Used(id)
	e.m.health.Used(id)
	e.m.psk.Used(id)
	e.m.leaves.Used(id)
	e.m.reconciler.PeerUsed(id)
}

// From the prober: path.Config.

// pathChanged handles a change of the selected path to a peer. ok is false if the peer has no path any more.
func (e events) pathChanged(id GatewayID, p path.Path, ok bool) {
	e.m.peers.PathChanged(id, p, ok)
	e.m.health.PathChanged(id, p, ok)
	if r, known := e.m.registry.Get(id); known && ok && r.TLS != 0 { // a private address may be validated now
		e.m.prober.SetTLSPaths(id, e.m.discovery.TLSPaths(r))
	}
	// A path is watched if a route can fail over from it. That must happen at once if the path is down or in hold-down.
	if p.Watched && !p.Steady {
		e.m.reconciler.Expedite()
	}
	if p.Watched && !p.Alive {
		e.m.site.PeerDown(id)
	}
	if p.Alive || !ok { // the peer answers again or is gone, so its shutdown notice is obsolete
		e.m.peers.ClearStopped(id)
	}
}

// bootSeen handles the first boot ID of a peer, and every new boot ID. A boot ID is random for each run of a gateway.
func (e events) bootSeen(id GatewayID, boot trust.BootID) {
	e.m.peers.BootSeen(id, boot)
	e.m.teardown.PeerStarted(id)
	e.m.peers.ClearStopped(id)
}

// peerStopped handles the shutdown notice of a peer.
func (e events) peerStopped(id GatewayID) { e.m.peers.Stopped(id) }

func (e events) observed(id GatewayID, reflexive netip.AddrPort) { e.m.peers.Observed(id, reflexive) }
func (e events) untranslated(a netip.AddrPort) bool              { return e.m.discovery.Untranslated(a) }
func (e events) candidateAllowed(c path.Candidate) bool          { return e.m.discovery.Allowed(c) }

// secondPort returns the path to an address of a peer from another UDP port, or the zero Path if there is none.
func (e events) secondPort(id GatewayID, to netip.AddrPort) via.Path {
	// A packet for such an address would enter the mesh. Bypass routes prevent that, but only for the gateway's own port.
	if e.m.discovery.InsideMesh(to.Addr()) {
		return via.Path{}
	}
	return e.m.port.SecondPort(id, to)
}

// From the QUIC streams: stream.Config.

// introduction returns the message with which this gateway presents itself to a peer. introduced verifies a peer's message.
func (e events) introduction() []byte { return e.m.introducer.Message() }

func (e events) introduced(identity trust.IdentityKey, b []byte, from via.Path) (GatewayID, error) {
	return e.m.introducer.Verify(identity, b, from)
}

// enrolment answers a request on an enrolment stream, which carries both renewals and joins.
func (e events) enrolment(ctx context.Context, request []byte, from via.Path) ([]byte, error) {
	if trust.IsRenewalRequest(request) {
		return e.m.membership.HandleRenewalRequest(ctx, request)
	}
	reply, err := e.m.enrol.Handle(ctx, request, from)
	if err == nil {
		e.m.introducer.JoinAnswered(from)
	}
	return reply, err
}

// streamRefused asks why a peer refuses this gateway. The reply to a probe says whether the peer knows a clone.
func (e events) streamRefused(id GatewayID) {
	e.m.introducer.Refused(id)
	e.m.prober.ProbeCurrent(id)
}

func (e events) streamPath(id GatewayID) (via.Path, bool) {
	p, ok := e.m.prober.Path(id)
	return p.Via, ok
}

// streamRTT includes the slack, because the last probe of an idle peer may be older than this gateway's queue.
func (e events) streamRTT(id GatewayID) time.Duration {
	p, _ := e.m.prober.Path(id)
	return max(p.LatestRTT, e.m.control.Slack())
}

func (e events) antiEntropyStream(_ context.Context, peer GatewayID, s stream.Stream) {
	e.m.antiEntropy.Serve(peer, s)
}
func (e events) contentsStream(_ context.Context, peer GatewayID, s stream.Stream) {
	e.m.antiEntropy.ServeContents(peer, s)
}
func (e events) directoryStream(_ context.Context, peer GatewayID, s stream.Stream) {
	e.m.leaves.ServeDirectory(peer, s)
}

// gossipStream serves a gossip stream, unless this member or the peer is a leaf. Leaves do not gossip.
func (e events) gossipStream(ctx context.Context, peer GatewayID, s stream.Stream) {
	if e.m.registry.OnDemand(peer) {
		e.m.report.Count("leaf.gossip-refused")
		return
	}
	e.m.gossip.Stream(ctx, peer, s)
}
func (e events) apiStream(ctx context.Context, peer GatewayID, s stream.Stream) {
	e.m.api.Serve(ctx, peer, s)
}
func (e events) dnsStream(ctx context.Context, peer GatewayID, s stream.Stream) {
	e.m.names.ServeStream(ctx, peer, s)
}

// From gossip: gossip.Config.

// gossipReceived dispatches a gossip message by its first byte. Signals, which concern the sessions of leaves, belong to
// package leaves. All other messages go to the broadcaster.
func (e events) gossipReceived(from GatewayID, b []byte) {
	if b[0] == byte(wire.Signal) {
		e.m.leaves.Receive(from, b)
	} else {
		e.m.broadcaster.Receive(from, b)
	}
}

// memberChanged handles a hint from gossip that a peer has come or gone. Only probes decide whether the peer is up.
func (e events) memberChanged(peer GatewayID, _ bool) {
	e.m.activity.Note()
	e.m.prober.ProbeAll(peer)
}

func (e events) openGossipStream(ctx context.Context, peer GatewayID) (net.Conn, error) {
	return e.m.streams.OpenStream(ctx, peer, stream.TypeGossip)
}

// SendGossip sends a gossip datagram to a peer. A simulation may replace the datagram with any number of others.
func (e events) SendGossip(peer GatewayID, b []byte) error {
	if e.m.hooks.GossipOut == nil {
		return e.m.port.SendGossip(peer, b)
	}
	for _, other := range e.m.hooks.GossipOut(peer, b) {
		if err := e.m.port.SendGossip(peer, other); err != nil {
			return err
		}
	}
	return nil
}

// From the RPC between gateways: peerapi.Handler.

// Handle implements peerapi.Handler. It dispatches the request of a peer to the component that serves the operation.
func (e events) Handle(ctx context.Context, from GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	switch m := e.m; req.Op {
	case peerapi.OpRenew, peerapi.OpRotate:
		return m.membership.HandleRenew(ctx, from, req, resp)
	case peerapi.OpRenewExpired:
		return m.membership.HandleRenewExpired(ctx, from, req, resp)
	case peerapi.OpWidened:
		return m.membership.HandleWidened(ctx, from, req, resp)
	case peerapi.OpLedger:
		return m.membership.HandleLedger(ctx, from, req, resp)
	case peerapi.OpLeave:
		return m.membership.HandleLeave(ctx, from, req, resp)
	case peerapi.OpCandidate:
		return m.membership.HandleCandidate(ctx, from, req, resp)
	case peerapi.OpAppoint:
		return m.membership.HandleAppoint(ctx, from, req, resp)
	case peerapi.OpEncapsulate:
		return m.psk.HandleEncapsulate(ctx, from, req, resp)
	case peerapi.OpPreshare:
		return m.psk.HandlePreshare(ctx, from, req, resp)
	case peerapi.OpRow:
		return m.measure.HandleRow(ctx, from, req, resp)
	case peerapi.OpHosts:
		return m.measure.HandleHosts(ctx, from, req, resp)
	case peerapi.OpMeasure:
		return m.measure.HandleMeasure(ctx, from, req, resp)
	case peerapi.OpTime:
		return m.diagnose.HandleTime(ctx, from, req, resp)
	case peerapi.OpTrace:
		return m.diagnose.HandleTrace(ctx, from, req, resp)
	case peerapi.OpObserve:
		return m.diagnose.HandleObserve(ctx, from, req, resp)
	case peerapi.OpObserved:
		return m.diagnose.HandleObserved(ctx, from, req, resp)
	case peerapi.OpFindings:
		return m.overview.HandleFindings(ctx, from, req, resp)
	case peerapi.OpImpair:
		return m.wanemu.HandleImpair(ctx, from, req, resp)
	case peerapi.OpNames:
		return m.names.HandleNames(ctx, from, req, resp)
	case peerapi.OpResolve:
		return m.names.HandleResolve(ctx, from, req, resp)
	case peerapi.OpPolicy:
		return m.acl.HandlePolicy(ctx, from, req, resp)
	case peerapi.OpSettings:
		return m.acl.HandleSettings(ctx, from, req, resp)
	case peerapi.OpSigners:
		return m.acl.HandleSigners(ctx, from, req, resp)
	case peerapi.OpRollback:
		return m.acl.HandleRollback(ctx, from, req, resp)
	case peerapi.OpPingable:
		return m.acl.HandlePingable(ctx, from, req, resp)
	case peerapi.OpAcknowledge:
		return m.broadcaster.HandleAcknowledge(ctx, from, req, resp)
	case peerapi.OpWatch:
		return m.leaves.HandleWatch(ctx, from, req, resp)
	case peerapi.OpRegister:
		return m.leaves.HandleRegister(ctx, from, req, resp)
	case peerapi.OpConnect:
		return m.leaves.HandleConnect(ctx, from, req, resp)
	case peerapi.OpReachable:
		return m.teardown.HandleReachable(ctx, from, req, resp)
	case peerapi.OpFlows:
		return m.connsync.HandleFlows(ctx, from, req, resp)
	case peerapi.OpForwarding:
		answer := func() *[2]peerapi.Forwarding { return m.host.AnswerForwarding(ctx, req.Forwarding) }
		return m.connsync.HandleForwarding(from, answer, resp)
	case peerapi.OpVerdict:
		return m.acl.HandleVerdict(ctx, from, req, resp)
	}
	return peerapi.ErrUnknownOp(req.Op)
}

// From the host: router.Listener.

func (e events) HostChanged() {
	e.m.activity.Note()
	e.m.discovery.HostChanged()
	e.m.hostChanged.Fire()
	e.m.port.ClearSources()
	e.m.reconciler.Trigger()
	e.m.publisher.Trigger()
}

// AnnouncementChanged schedules a new record of this gateway. The host may call it while it opens, before the publisher exists.
func (e events) AnnouncementChanged() { e.m.recordStale.Fire() }

func (e events) Rank(addr netip.Addr) (shared, first bool) { return e.m.site.Rank(addr) }

func (e events) IsStandby(p netip.Prefix) bool { return e.m.site.IsStandby(p) }

func (e events) OthersForwarding(ctx context.Context, query peerapi.ForwardingQuery) []*[2]peerapi.Forwarding {
	return e.m.connsync.AskForwarding(ctx, query)
}

// From endpoint discovery: discovery.Listener.

func (e events) EndpointsChanged() {
	e.m.activity.Note()
	e.m.publisher.Trigger()
	if e.m.cfg.OfferExit { // an exit node keeps its users away from its own endpoints
		e.m.reconciler.Trigger()
	}
}

func (e events) upstream() []netip.AddrPort { return e.m.names.ConfiguredUpstream() }

// BypassChanged handles new bypass routes, which keep the gateway's own UDP packets out of the mesh. The source addresses
// may differ now, and more prefixes may be routable.
func (e events) BypassChanged() {
	e.m.port.ClearSources()
	e.m.reconciler.Trigger()
}

// Resumed handles the end of a suspend, during which certificates and records may have expired.
func (e events) Resumed() {
	e.m.certificateDue.Fire()
	e.m.antiEntropy.Trigger()
	e.m.teardown.Resumed()
}

// From the publisher: announce.Listener.

func (e events) Endpoints() []netip.AddrPort { return e.m.discovery.Endpoints() }
func (e events) TLSPort() uint16             { return e.m.introducer.TLSPort() }
func (e events) namesDigest() [32]byte       { return e.m.names.Digest() }
func (e events) hasWarnings() bool           { return e.m.overview.HasWarnings() }
func (e events) unconfirmed() bool           { return e.m.acl.AwaitsConfirmation() }
func (e events) homes() []GatewayID          { return e.m.leaves.Homes() }

// LedgerChanged schedules a new record, because an issuer announces the address pools of its tickets.
func (e events) LedgerChanged() { e.m.publisher.Trigger() }

// pools returns the address pools of leaves, which only an issuer announces.
func (e events) pools() []netip.Prefix {
	if i := e.m.membership.Issuer(); i != nil {
		return i.LeafPools()
	}
	return nil
}

func (e events) RecordPublished(r *record.Record) {
	e.m.broadcaster.Publish(r)
	e.m.leaves.RecordPublished(r)
}

func (e events) LocalRoutesChanged() {
	e.m.connsync.RoutesChanged()
	// A program can listen on a new prefix at once. If the update fails, the next pass repeats it and reports the error.
	_ = e.m.reconciler.UpdateStack()
	e.m.reconciler.Trigger()
}

// From the introducer: introduce.Listener.

// IntroductionAnswered exchanges records with a seed or an unreachable peer that has answered, and joins its gossip.
func (e events) IntroductionAnswered(ctx context.Context, id GatewayID) {
	if e.m.registry.OnDemand(id) { // one end is a leaf, which exchanges records when it attaches to a home gateway
		return
	}
	if err := e.m.antiEntropy.Sync(ctx, id); err != nil {
		e.m.report.Log.Debug("first anti-entropy exchange failed", "peer", id.Short(), "err", err)
	}
	e.m.gossip.Join([]GatewayID{id})
}

func (e events) PeerStarted()             { e.m.antiEntropy.Spread() }
func (e events) admit(id GatewayID) error { return e.m.leaves.Admit(id) }
func (e events) attached() bool           { return e.m.leaves.Attached() }

// From the sessions of leaves: leaves.Listener.

func (e events) MayConnect(a, b *record.Record) bool { return e.m.acl.MayConnect(a, b) }

func (e events) HomeAttached() { e.m.acl.Trigger() } // the new home gateway may have a newer ACL

// Remotes returns the addresses with which the program has connections. If a connection uses the exit node, the result
// includes the overlay address of the exit gateway.
func (e events) Remotes() []netip.Addr {
	stack := e.m.device.Netstack()
	if stack == nil {
		return nil
	}
	remotes := stack.Remotes()
	exit, hasExit := e.m.registry.Get(e.m.reconciler.Desired().Exit.Peer)
	if hasExit && slices.ContainsFunc(remotes, e.m.usesExit) {
		remotes = append(remotes, exit.Overlay)
	}
	return remotes
}

// From the reconciler: reconcile.Listener.

// Path returns the prober's path to a peer, with the MTU that an impairment may have lowered.
func (e events) Path(id GatewayID) (path.Path, bool) {
	p, ok := e.m.prober.Path(id)
	return e.m.wanemu.LimitMTU(id, p), ok
}

func (e events) Applied(d engine.Desired) {
	e.m.wanemu.Trigger()
	if e.m.hooks.Applied != nil {
		e.m.hooks.Applied(d)
	}
}

// From certificates, failover and the ACL: membership.Listener, failover.Listener and acl.Listener.

// CertificateChanged handles a new certificate of this gateway. before are the grants of the previous certificate.
func (e events) CertificateChanged(before []netip.Prefix) error {
	e.m.publisher.CheckMembership() // the previous certificate may have been signed by a revoked key
	e.m.acl.Trigger()
	e.m.reconciler.Trigger()
	return e.m.publisher.CertificateChanged(before)
}

func (e events) siteModel() *site.Model { return e.m.reconciler.Site() }

// PolicyChanged schedules a pass of the reconciler. The reconciler triggers the publisher only after that pass, so that
// the next record shows the ACL that is in force.
func (e events) PolicyChanged() { e.m.reconciler.PolicyChanged() }

func (e events) SequenceExhausted() bool { return e.m.publisher.SequenceExhausted() }
func (e events) AwaitPortMapping()       { e.m.discovery.AwaitMapping(e.m.stopped) }
func (e events) Deliver(ctx context.Context, peer GatewayID) error {
	return e.m.antiEntropy.Deliver(ctx, peer)
}
