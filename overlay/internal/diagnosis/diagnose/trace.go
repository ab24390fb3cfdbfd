package diagnose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/internal/system/netcopy"
	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/reconcile"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
)

// Stage is overlay.Stage.
type Stage struct {
	Name    string
	State   string
	Text    string
	Machine string
}

// The names and states of stages, which overlay.Stage documents.
const (
	stageRoute      = "route"
	stageForwarding = "forwarding"
	stageACL        = "acl"
	stagePath       = "path"
	stageFarGateway = "far-gateway"
	stageFarLAN     = "far-lan"
	stageReturn     = "return"
	stageNearLAN    = "near-lan"
	stageLAN        = "lan"

	passed  = "ok"
	failed  = "failed"
	unknown = "unknown"
)

// sessionLifetime is WireGuard's Reject-After-Time (WireGuard paper, section 6.1).
const sessionLifetime = 180 * time.Second

// Trace is what became of a flow, stage by stage.
type Trace struct {
	Result
	Flow   peerapi.Flow
	Stages []Stage
}

// tracer follows one flow. Each stage returns whether the next one is worth a look.
type tracer struct {
	*Service
	Trace
	chosen bool // the operator has named the source
	far    *record.Record
	prefix netip.Prefix // of far, with the destination

	here     *crossing     // nil if this gateway cannot observe
	there    peerapi.Trace // the answer of far
	watched  bool          // far has observed the flow
	unasked  error         // why far has not observed the flow
	reply    error         // nil if the flow was accepted; else errLost, a refusal, or why it was not sent
	tooLarge bool          // large packets reach far, and not the destination
}

var errLost = errors.New("no answer")

// Trace follows a flow whose source may be missing. It takes up to 20 s.
func (s *Service) Trace(ctx context.Context, flow peerapi.Flow) Trace {
	s.cfg.Host.Check()
	t := &tracer{Service: s, Trace: Trace{Flow: flow}, chosen: flow.From.IsValid()}
	for _, stage := range []func(context.Context) bool{t.source, t.route, t.forwarding, t.acl, t.path, t.farGateway, t.farLAN, t.back} {
		if !stage(ctx) {
			break
		}
	}
	return t.Trace
}

func (t *tracer) stage(name, state, format string, args ...any) bool {
	machine := t.name()
	switch name {
	case stageACL, stageFarGateway:
		machine = nameOf(t.far)
	case stagePath:
		machine = ""
	case stageLAN, stageFarLAN:
		machine = t.Flow.To.String()
	case stageNearLAN:
		machine = t.Flow.From.String()
	}
	t.Stages = append(t.Stages, Stage{name, state, fmt.Sprintf(format, args...), machine})
	return true
}

// stop ends the trace at a stage, for the reasons of at least one finding.
func (t *tracer) stop(name, text string, findings ...finding.Finding) bool {
	t.stage(name, failed, "%s", text)
	for _, f := range findings {
		f.Note = false
		t.add(f)
	}
	return false
}

// stopsAt adds the findings of an observation, and reports whether one of them fails a stage: that of a LAN, or else
// that of a gateway.
func (t *tracer) stopsAt(gateway, lan string, findings []finding.Finding) bool {
	t.add(findings...)
	at := slices.IndexFunc(findings, isWarning)
	if at < 0 {
		return false
	}
	stage, where := gateway, ""
	if lanFixes[findings[at].Check] != "" && lan != gateway {
		stage, where = lan, " or in its LAN"
	}
	t.stage(stage, failed, "%s", findings[at].Check)
	last := &t.Stages[len(t.Stages)-1]
	last.Text = "the flow stops at " + last.Machine + where + ": " + last.Text
	if check := findings[at].Check; last.Machine == t.name() && (check == checkRouting || check == checkFirewallRule && findings[at].Command == "") {
		t.add(t.warnings(blocking)...) // which may have the command
	}
	return true
}

// source ends the trace if the operator has named a source whose packets cannot arrive on any interface.
func (t *tracer) source(context.Context) bool {
	if !t.chosen || !t.cfg.Host.Managed() || t.linkTo(t.Flow.From) != noInterface {
		return true
	}
	return t.stop(stageRoute, "no route to the source", finding.Finding{
		Check: "no-route", Cause: fmt.Sprintf("%s has no route to the source %v, and no other gateway announces that address", t.name(), t.Flow.From),
		Fix: "correct the address after --from; if it is right, give this gateway a route to that network",
	})
}

// warnings leaves out the command for loose mode, which would admit more than the flow on a whole interface.
func (t *tracer) warnings(checks []string) []finding.Finding {
	all := t.Service.warnings(checks)
	for i, f := range all {
		if f.Check == router.CheckReversePath && strings.HasPrefix(f.Command, "sysctl") {
			all[i].Command = ""
		}
	}
	return all
}

// absentPeers returns a finding for each gateway that would announce an address if its attached peer were connected.
func (t *tracer) absentPeers(addr netip.Addr) (found []finding.Finding) {
	for _, r := range t.cfg.Registry.Members() {
		at := slices.IndexFunc(r.Attached, func(a record.Attached) bool { return !a.Connected && a.Prefix.Contains(addr) })
		if at < 0 {
			continue
		}
		f := finding.Finding{
			Check:   "attachment-down",
			Cause:   fmt.Sprintf("no gateway announces a prefix with %v: %s announces %v only while the attached peer with that prefix is connected", addr, nameOf(r), r.Attached[at].Prefix),
			Fix:     "connect that peer; the status of its gateway shows the peer's state",
			Command: "meshd status",
		}
		if r.ID != t.cfg.Self.ID {
			f.Host = nameOf(r)
		}
		found = append(found, f)
	}
	return found
}

func (t *tracer) route(ctx context.Context) bool {
	to := t.Flow.To
	id, routed := t.peerFor(to)
	if t.far = t.announcer(to); routed {
		t.far, _ = t.cfg.Registry.Get(id)
	}
	if t.far != nil {
		t.prefix = announces(t.far, to)
	} else if found := t.absentPeers(to); len(found) > 0 {
		return t.stop(stageRoute, "no route", found...)
	}
	model := t.cfg.Reconciler.Site()
	unreachable := t.cfg.Reconciler.Unreachable()
	switch at := slices.IndexFunc(unreachable, func(u reconcile.Unreachable) bool { return u.Prefix.Contains(to) }); {
	case t.far == nil && at >= 0:
		u := unreachable[at]
		return t.stop(stageRoute, "no route", finding.Finding{
			Check: "no-route", Cause: fmt.Sprintf("no gateway announces a prefix with %v, and %v of site %s has an unreachable route: %s", to, u.Prefix, u.Site, u.Reason),
			Fix: "announce it at that site; if the address lies outside the mesh, list the prefixes to import in accept, or add a route for it",
		})
	case t.far == nil && cidr.CoveredBy(cidr.Host(to), model.HostRouted):
		t.stage(stageRoute, unknown, "not tested: a route of this host for %v wins over the exit node", to)
		return false
	case !t.prefix.IsValid() && model.UsesExit(to) && t.chosen && !model.InExitNetworks(t.Flow.From):
		t.stage(stageRoute, unknown, "not tested: %v is not in exitNetworks, so its packets follow the routes of this host", t.Flow.From)
		return false
	case t.far == nil && model.UsesExit(to):
		return t.stop(stageRoute, "the exit node is unavailable", t.exitFaults()...)
	case t.far == nil:
		return t.stop(stageRoute, "no route", finding.Finding{
			Check: "no-route", Cause: fmt.Sprintf("no gateway announces a prefix with %v", to),
			Fix: "if the address is right, grant its prefix to its site's gateway and announce it there; meshd routes lists the prefixes",
		})
	case !routed && peers.SameSite(t.far.Chain, t.cfg.Self.Chain()):
		t.stage(stageRoute, passed, "%v is at this site", t.prefix)
		return t.ownLAN(ctx)
	case t.chosen && t.linkTo(t.Flow.From) == t.cfg.Interface:
		return t.stop(stageRoute, "the flow does not pass this gateway", finding.Finding{
			Check: "no-route", Cause: fmt.Sprintf("neither %v nor %v is at this site", t.Flow.From, to), Fix: "run this command on the gateway of one of the two",
		})
	}
	refused := t.cfg.Reconciler.Desired().Refused
	if at := slices.IndexFunc(refused, func(r engine.Refused) bool { return r.Prefix.Contains(to) }); at >= 0 && !routed {
		return t.stop(stageRoute, "the route is not installed", t.collision(fmt.Sprintf("%v of %s is not installed here: %s", refused[at].Prefix, refused[at].Name, refused[at].Reason)))
	}
	if !routed && !t.alive(t.far) {
		return t.stage(stageRoute, passed, "%v is announced by %s", t.prefix, nameOf(t.far)) && t.path(ctx)
	}
	if !t.prefix.IsValid() {
		return t.stage(stageRoute, passed, "the default route, through the exit node %s", nameOf(t.far))
	}
	switch r, err := t.cfg.Network.Route(to); {
	case routed && errors.Is(err, errors.ErrUnsupported):
	case routed && err == nil && r.Interface == t.cfg.Interface:
		t.Flow.From = cmp.Or(t.Flow.From, r.Source)
	default:
		cause := fmt.Sprintf("this host refuses packets for %v, although %s announces %v", to, nameOf(t.far), t.prefix)
		if err == nil {
			cause = fmt.Sprintf("this host sends packets for %v through %s, although %s announces %v", to, r.Interface, nameOf(t.far), t.prefix)
		}
		found := t.warnings([]string{router.CheckPolicyRouting, "apply"})
		if len(found) == 0 {
			found = append(found, t.collision(cause))
		}
		return t.stop(stageRoute, "packets do not enter the tunnel", found...)
	}
	return t.stage(stageRoute, passed, "%v through %s of site %s", t.prefix, nameOf(t.far), t.far.Chain.Certificate.Site)
}

// exitFaults says why no exit node takes the packets for the destination.
func (t *tracer) exitFaults() []finding.Finding {
	exit := t.cfg.Reconciler.Desired().Exit
	if !exit.Available {
		return t.cfg.Reconciler.ExitFaults()
	}
	return []finding.Finding{{
		Check: "exit", Fix: "give " + exit.Name + " that default route, or choose another exit node",
		Cause: fmt.Sprintf("the exit node %s does not take packets for %v: its gateway has no default route for this address family",
			t.cfg.Reconciler.ActiveExitNode(), t.Flow.To),
	}}
}

// collision adds to a cause the fix for the route of this host that has the destination.
func (t *tracer) collision(cause string) finding.Finding {
	f := finding.Finding{
		Check: "route-collision", Cause: cause,
		Fix: fmt.Sprintf("see ip route get %v, meshd routes and \"accept:\"; if two networks have these addresses, renumber one, or map both (docs/overlapping-lans.md)", t.Flow.To),
	}
	r, ok := t.cfg.Host.Facts().Overrides(t.Flow.To, t.prefix)
	if ok && r.DeleteCommand() != "" && !t.cfg.Reconciler.Site().IsTunnelRoute(r.Interface, r.Prefix) {
		f.Fix, f.Command = "delete the route of this host, unless that address is meant to be reached without the mesh", r.DeleteCommand()
	}
	return f
}

// forwarding sends the flow, which both gateways observe, and says whether it has entered the tunnel.
func (t *tracer) forwarding(ctx context.Context) bool {
	own := t.ownSource()
	if !t.chosen {
		t.Flow.From = cmp.Or(t.lanSource(), own)
	}
	if !t.Flow.From.IsValid() {
		return t.stop(stageForwarding, "the source is not accepted", finding.Finding{
			Check: "no-source", Cause: "this gateway has no IPv4 prefix, and other sites accept only granted sources",
			Fix: "grant it a prefix or an address: meshd grants add GATEWAY CIDR on an issuer",
		})
	}
	err := t.observe(ctx, true)
	if err != nil && !t.chosen && t.Flow.From != own && own.IsValid() {
		t.skip("the packets of LAN hosts, in place of which this gateway sends its own: %v", err)
		t.Flow.From = own
		err = t.observe(ctx, true)
	}
	if err != nil {
		return t.unobserved(ctx, err)
	}
	if t.droppedByACL(ctx) || t.stopsAt(stageForwarding, stageForwarding, t.here.requests()) {
		return false
	}
	if f := t.here.Fates[flowtrace.Request]; f.Out == "" {
		return t.notSent(stageForwarding)
	}
	return t.stage(stageForwarding, passed, "%s", t.crossed(t.here.in, t.here.out))
}

// crossed says through which interfaces packets were seen to pass this gateway.
func (t *tracer) crossed(in, out string) string {
	switch {
	case in == "" && out == "":
		return "the packets stay on " + t.name()
	case in == "":
		return fmt.Sprintf("the packets of %s itself leave through %s", t.name(), out)
	case out == "":
		return fmt.Sprintf("the packets enter %s on %s and are delivered", t.name(), in)
	}
	return fmt.Sprintf("the packets enter %s on %s and leave through %s", t.name(), in, out)
}

// notSent ends a trace whose packets were not seen at all.
func (t *tracer) notSent(stage string) bool {
	t.stage(stage, unknown, "no packet could be sent")
	t.add(t.warnings(blocking)...)
	t.add(found(checkNoAnswer, "the packets from %v did not enter %s: the interface towards that address may be down", t.Flow.From, t.name()))
	return false
}

// ownSource returns the address from which this gateway's own packets reach the destination, or the zero value.
func (t *tracer) ownSource() netip.Addr {
	if isGranted(t.own(), t.Flow.From) {
		return t.Flow.From
	}
	for _, p := range t.cfg.Self.Granted() {
		if p.Addr().Is4() == t.Flow.To.Is4() && t.Flow.To != t.far.Overlay {
			return p.Addr()
		}
	}
	if t.Flow.To.Is6() {
		return t.cfg.Self.Overlay
	}
	return netip.Addr{}
}

// lanSource returns a host whose packets stand for those of the LAN, or the zero value.
func (t *tracer) lanSource() netip.Addr {
	hosts := t.knownHosts()
	for _, lan := range t.lans() {
		hosts = append(hosts, hostOf(lan), hostOf(lan).Next())
	}
	if model := t.cfg.Reconciler.Site(); !t.prefix.IsValid() && len(model.ExitNetworks) > 0 {
		var selected []netip.Addr
		for _, p := range model.ExitNetworks {
			selected = append(selected, model.Map.ToMesh(hostOf(p)), model.Map.ToMesh(hostOf(p).Next()))
		}
		hosts = slices.DeleteFunc(append(hosts, selected...), func(a netip.Addr) bool { return !model.InExitNetworks(a) })
	}
	for _, host := range hosts {
		if _, active := t.cfg.Site.Rank(host); !active || host.Is4() != t.Flow.To.Is4() || t.Flow.To == t.far.Overlay || !t.cfg.Host.Managed() {
			continue
		}
		if link := t.linkTo(host); link != "" && link != noInterface && link != t.cfg.Interface {
			return host
		}
	}
	return netip.Addr{}
}

// observe sends the flow and watches it here and, if remote, at the far gateway.
func (t *tracer) observe(ctx context.Context, remote bool) error {
	c := t.cross(t.Flow, newToken())
	sender, err := c.sender()
	if err != nil {
		return err
	}
	defer sender.Close()
	var rtt time.Duration
	t.unasked = errNoAnswer
	if p, _ := t.cfg.Prober.Path(t.far.ID); remote && p.Alive {
		var resp peerapi.Response
		if resp, t.unasked = t.ask(ctx, t.far, peerapi.Request{Op: peerapi.OpObserve, Flow: t.Flow}); t.unasked == nil {
			c.config.Token, t.watched = resp.Trace.Token, true
		}
		rtt = p.RTT
	}
	if err = c.run(ctx, sender, rtt); t.watched {
		var resp peerapi.Response
		resp, t.unasked = t.ask(ctx, t.far, peerapi.Request{Op: peerapi.OpObserved, Token: c.config.Token})
		t.there, t.watched = resp.Trace, t.unasked == nil && err == nil
	}
	if err != nil {
		return err
	}
	if t.here = c; !c.answered() {
		t.reply = errLost
	}
	if c.Untraced != nil {
		t.skip("the firewall rules of %s: %v", t.name(), c.Untraced)
	}
	return nil
}

// unobserved is forwarding for a gateway that cannot observe. It sends its own ping, or opens a connection and closes it.
func (t *tracer) unobserved(ctx context.Context, why error) bool {
	if t.unasked = why; t.cfg.Host.Managed() || t.chosen {
		t.stage(stageForwarding, unknown, "%s cannot observe packets: %v", t.name(), why)
		t.add(t.warnings(blocking)...)
	}
	ctx, cancel := context.WithTimeout(ctx, smallTimeout)
	defer cancel()
	switch {
	case t.Flow.Protocol == "udp" || t.chosen && t.linkTo(t.Flow.From) != "":
		t.reply = errors.ErrUnsupported
	case t.Flow.Protocol == "icmp":
		t.reply = t.cfg.Network.Echo(ctx, t.Flow.To, 0)
	default:
		var conn net.Conn
		if conn, t.reply = t.cfg.Network.DialContext(ctx, "tcp", netip.AddrPortFrom(t.Flow.To, t.Flow.Port).String()); t.reply == nil {
			_ = conn.Close() // it has answered
		}
	}
	return true
}

// ownLAN has the stages for a destination at this site.
func (t *tracer) ownLAN(ctx context.Context) bool {
	if r, err := t.cfg.Network.Route(t.Flow.To); !t.chosen && err == nil {
		t.Flow.From = r.Source
	}
	err := errors.New("it has no route to the host")
	if t.Flow.From.IsValid() || !t.cfg.Host.Managed() {
		err = t.observe(ctx, false)
	}
	if err != nil {
		return t.unobserved(ctx, err) && t.answer(stageLAN)
	}
	c := t.here
	if !c.Fates[flowtrace.Request].Seen() {
		return t.notSent(stageForwarding)
	}
	if t.droppedByACL(ctx) || t.stopsAt(stageForwarding, stageForwarding, c.requests()) {
		return false
	}
	findings := c.server(ctx, true)
	for i, f := range findings {
		findings[i] = t.withOwnRoutes(f, t.Flow.To)
	}
	if !slices.ContainsFunc(findings, func(f finding.Finding) bool { return gatewayFixes[f.Check] != "" }) {
		t.stage(stageForwarding, passed, "%s", t.crossed(c.in, c.out))
	}
	if _, active := t.cfg.Site.Rank(t.Flow.To); active && c.answered() && !t.chosen && c.out != "" {
		var result Result
		t.returnRoutes(ctx, &result, t.answering(), []netip.Addr{t.Flow.To})
		for i, f := range result.Findings {
			result.Findings[i] = t.withKnownCause(ctx, f, t.cfg.Map.ToLAN(t.Flow.To), c.out)
		}
		findings, t.Skipped = result.Findings, append(t.Skipped, result.Skipped...)
	}
	return !t.stopsAt(stageForwarding, stageLAN, findings) && t.answer(stageLAN) && t.back(ctx)
}

// answer is the stage of the destination, if nothing has explained a missing reply.
func (t *tracer) answer(stage string) bool {
	switch to := t.Flow.To; {
	case t.reply == nil:
		return t.stage(stage, passed, "%v answers", to)
	case netcopy.IsRefused(t.reply):
		t.stage(stage, unknown, "the flow is refused, and no gateway has seen by whom")
		t.add(found(checkPortClosed, "%v, or a firewall on the way, refuses connections to TCP port %d", to, t.Flow.Port))
	case errors.Is(t.reply, errors.ErrUnsupported):
		t.stage(stage, unknown, "not tested: this gateway cannot send such packets; without device tun, give a TCP port with --port")
	case t.Flow.Protocol == "udp":
		t.stage(stage, unknown, "%v sends no reply, as many UDP services do for a datagram that they do not understand", to)
	default:
		t.stage(stage, unknown, "no reply comes back, and where the packets stop was not seen")
		if !slices.ContainsFunc(t.Findings, isWarning) {
			t.add(found(checkNoAnswer, "%v does not answer, and no gateway has seen where the flow stops", to))
		}
	}
	return false
}

// back has the stages of the replies: through this gateway, and at the source if the operator has named it.
func (t *tracer) back(ctx context.Context) bool {
	c := t.here
	if c == nil || t.stopsAt(stageReturn, stageReturn, c.replies()) {
		return false
	}
	reply, inLAN := c.Fates[flowtrace.Reply], c.in != "" && c.in != t.cfg.Interface
	var findings []finding.Finding
	if inLAN && !c.clientResets && (t.chosen || reply.Out == "") {
		findings = c.client(ctx)
	}
	if slices.ContainsFunc(findings, func(f finding.Finding) bool { return gatewayFixes[f.Check] != "" }) {
		return !t.stopsAt(stageReturn, stageNearLAN, findings)
	}
	if reply.Out == "" && c.in != "" {
		t.stage(stageReturn, passed, "the replies pass %s up to %s", t.name(), c.in)
	} else {
		t.stage(stageReturn, passed, "%s", strings.Replace(t.crossed(c.out, c.in), "packets", "replies", 1))
	}
	for i, f := range findings {
		findings[i] = t.withOwnRoutes(f, t.Flow.From)
	}
	switch {
	case !inLAN:
	case !t.chosen:
		t.skip("the routes and the firewall of the source host, which --from names")
	case t.stopsAt(stageReturn, stageNearLAN, findings):
	case c.clientResets || c.clientPings:
		t.untestedSource(fmt.Sprintf("routes %v through %s", t.Flow.To, t.name()))
	default:
		t.untestedSource("answers no test of its routes")
	}
	return false
}

// untestedSource is the stage of a source in whose name the flow was sent, so that its own firewall has had no part.
func (t *tracer) untestedSource(seen string) {
	t.stage(stageNearLAN, unknown, "%v %s; whether its own firewall passes the flow was not seen", t.Flow.From, seen)
	test := "run the application there"
	switch t.Flow.Protocol {
	case "tcp":
		test = fmt.Sprintf("run there: nc -vz -w 3 %v %d", t.Flow.To, t.Flow.Port)
	case "icmp":
		test = fmt.Sprintf("run there: ping -c 3 %v", t.Flow.To)
	}
	t.skip("the firewall of %v, in whose name %s has sent the flow; to test it, %s", t.Flow.From, t.name(), test)
}

func (t *tracer) path(ctx context.Context) bool {
	name := nameOf(t.far)
	p, ok := t.cfg.Prober.Path(t.far.ID)
	if !ok || !p.Alive {
		found := slices.DeleteFunc(t.cfg.Report.Findings(), func(f finding.Finding) bool {
			return f.Check != router.CheckPort && f.Check != router.CheckUplink && f.Check != router.CheckReversePath && !mentions(f, name)
		})
		return t.stop(stagePath, name+" does not answer", append(found, doctorOn(t.far, finding.Finding{
			Check: "peer-down", Cause: name + " answers no probe, neither directly nor through a relay",
			Fix: "check that meshd runs there, and that UDP passes in both directions",
		}))...)
	}
	for _, f := range t.cfg.Report.Findings() { // such as loss on this path
		if mentions(f, name) && !slices.Contains(t.Findings, f) {
			t.add(f)
		}
	}
	session, known := t.cfg.Device.Stats()[t.far.WireGuard]
	if t.lost() && known && time.Since(session.LastHandshake) > sessionLifetime {
		return t.stop(stagePath, "no WireGuard session", doctorOn(t.far, finding.Finding{
			Check: "no-session", Cause: name + " answers probes, but no WireGuard handshake completes",
			Fix: "look for a firewall on the path that drops WireGuard; relayTLS avoids it (docs/nat.md)",
		}))
	}
	if loss := t.losses(ctx, []*record.Record{t.far}).Findings; len(loss) > 0 {
		t.stop(stagePath, "the underlay loses packets", loss...)
		return t.reply == nil || t.there.Arrived // there may be a second fault
	}
	if missing := t.lostInTunnel(); missing != "" {
		return t.stop(stagePath, "the tunnel loses the packets", append(t.warnings([]string{"impair"}), finding.Finding{
			Check: "tunnel-loss", Cause: missing + ", although probes pass between the two",
			Fix: "see the dropped packets and impairments in meshd status on both gateways, and look for a filter in the underlay that drops WireGuard packets",
		})...)
	}
	if !t.passesLarge(ctx) {
		return false
	}
	kind := "direct"
	if !p.Relay.IsZero() {
		kind = "relayed by " + t.cfg.Registry.NameOf(p.Relay)
	} else if p.Via.IsTLS() {
		kind = "over TLS"
	}
	return t.stage(stagePath, passed, "%s, RTT %v, loss %.0f%%", kind, p.RTT.Round(10*time.Microsecond), 100*p.Loss)
}

// lostInTunnel describes a packet that one gateway has seen enter the tunnel, and the other has not seen arrive.
func (t *tracer) lostInTunnel() string {
	const text = "%s sends the %s into the tunnel, and they do not arrive at %s"
	shared, active := t.cfg.Site.Rank(t.Flow.From)
	switch {
	case !t.watched || !t.cfg.Registry.SameOrganisation(t.far) || t.there.Blocked || !t.lost():
	case !t.there.Arrived:
		return fmt.Sprintf(text, t.name(), "packets", nameOf(t.far))
	case t.there.Replied && (!shared || active): // else the replies go to the active gateway
		return fmt.Sprintf(text, nameOf(t.far), "replies", t.name())
	}
	return ""
}

// passesLarge pings a destination that has answered with the largest packets of the flow. If they are lost it pings
// the far gateway itself, and ends the trace unless they pass that far.
func (t *tracer) passesLarge(ctx context.Context) bool {
	most := t.cfg.MTU
	if t.here != nil {
		if reply := t.here.Fates[flowtrace.Reply].First; reply.MSS > 0 {
			most = min(most, reply.MSS+2*20) // with the headers of IPv4 and TCP; IPv6 has 20 bytes more
		}
	}
	if t.reply != nil || t.there.Blocked || t.echo(ctx, t.Flow.To, 0, smallTimeout/2) != nil {
		return true
	}
	size := t.largest(ctx, t.Flow.To, most)
	if size == most {
		return true
	}
	f := t.blackHole(t.Flow.To.String(), size)
	if t.Flow.To != t.far.Overlay {
		switch answers := each([]int{t.cfg.MTU, 0}, func(size int) bool { return t.echo(ctx, t.far.Overlay, size, smallTimeout) == nil }); {
		case answers[0]:
			t.tooLarge = true
			return true
		case !answers[1]:
			f.Cause += fmt.Sprintf("; %s itself answers no ping, so the lower MTU may also be in its LAN", nameOf(t.far))
		}
	}
	t.MTU = size
	return t.stop(stagePath, "large packets are lost", f)
}

// lost reports whether the flow was sent and nothing came back.
func (t *tracer) lost() bool {
	if t.here != nil {
		return !t.here.Fates[flowtrace.Reply].Seen() && !t.here.Fates[flowtrace.Error].Seen()
	}
	return t.reply != nil && !errors.Is(t.reply, errors.ErrUnsupported) && !netcopy.IsRefused(t.reply)
}

// mentions reports whether the cause of a finding has the name of a gateway as a word.
func mentions(f finding.Finding, gateway string) bool {
	return slices.Contains(strings.FieldsFunc(f.Cause, func(r rune) bool { return strings.ContainsRune(" ,:;()", r) }), gateway)
}
