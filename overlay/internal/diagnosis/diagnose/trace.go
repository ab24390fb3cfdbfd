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

// Stage is one step of a packet towards its destination. overlay.Stage documents the fields.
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

// Trace is the result of following a flow, stage by stage.
type Trace struct {
	Result
	Flow   peerapi.Flow
	Stages []Stage
}

// tracer follows one flow. Service.Trace calls its stage methods in order. Each stage method adds its Stage and findings
// to the Trace, and returns whether the trace continues.
//
// The route stage finds the far gateway, and the forwarding stage sends the flow. The later stages evaluate what the two
// gateways have observed.
type tracer struct {
	*Service
	Trace
	sourceNamed bool           // the operator has named the source; otherwise the tracer picks a source
	far         *record.Record // the gateway of the destination; for a destination at this site, a gateway of this site
	prefix      netip.Prefix   // the prefix that far announces for the destination; invalid if far is only the exit node

	here        *crossing     // the observation at this gateway; nil if this gateway cannot observe
	farTrace    peerapi.Trace // the answer of far
	farObserved bool          // far has observed the flow
	farErr      error         // why far has not observed the flow
	replyErr    error         // nil if the destination has accepted the flow; else errLost, a refusal, or why the flow was not sent
	tooLarge    bool          // large packets reach far, but not the destination
}

var errLost = errors.New("no answer")

// Trace follows a flow. If the flow has no source, Trace picks a source. It takes up to 20 s.
func (s *Service) Trace(ctx context.Context, flow peerapi.Flow) Trace {
	s.cfg.Host.Check()
	t := &tracer{Service: s, Trace: Trace{Flow: flow}, sourceNamed: flow.From.IsValid()}
	stages := []func(context.Context) bool{t.source, t.route, t.forwarding, t.acl, t.path, t.farGateway, t.farLAN, t.returnPath}
	for _, stage := range stages {
		if !stage(ctx) {
			break
		}
	}
	return t.Trace
}

// addStage appends a Stage, with the machine at which that stage takes place. It always returns true, so that a stage
// method can return the call to continue the trace.
func (t *tracer) addStage(name, state, format string, args ...any) bool {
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

// stop adds a failed stage, and adds the findings as warnings. There must be at least one finding. stop always returns
// false, so that a stage method can return the call to end the trace.
func (t *tracer) stop(name, text string, findings ...finding.Finding) bool {
	t.addStage(name, failed, "%s", text)
	for _, f := range findings {
		f.Note = false
		t.add(f)
	}
	return false
}

// stopsAt adds the findings of an observation, and reports whether they include a warning. For the first warning it adds a
// failed stage: lanStage if the warning is about a LAN, and gatewayStage otherwise.
func (t *tracer) stopsAt(gatewayStage, lanStage string, findings []finding.Finding) bool {
	t.add(findings...)
	at := slices.IndexFunc(findings, isWarning)
	if at < 0 {
		return false
	}
	warning := findings[at]
	stage, where := gatewayStage, ""
	if lanFixes[warning.Check] != "" && lanStage != gatewayStage {
		stage, where = lanStage, " or in its LAN"
	}
	t.addStage(stage, failed, "%s", warning.Check)
	last := &t.Stages[len(t.Stages)-1]
	last.Text = "the flow stops at " + last.Machine + where + ": " + last.Text
	// The warnings in this gateway's status may have the command that the finding lacks.
	lacksCommand := warning.Check == checkRouting || (warning.Check == checkFirewallRule && warning.Command == "")
	if last.Machine == t.name() && lacksCommand {
		t.add(t.warnings(blockingChecks)...)
	}
	return true
}

// source ends the trace if the operator has named a source whose packets cannot arrive on any interface.
func (t *tracer) source(context.Context) bool {
	if !t.sourceNamed || !t.cfg.Host.Managed() || t.linkTo(t.Flow.From) != noInterface {
		return true
	}
	return t.stop(stageRoute, "no route to the source", finding.Finding{
		Check: "no-route",
		Cause: fmt.Sprintf("%s has no route to the source %v, and no other gateway announces that address", t.name(), t.Flow.From),
		Fix:   "correct the address after --from; if it is right, give this gateway a route to that network",
	})
}

// warnings is Service.warnings without the sysctl command that sets the reverse path filter to loose mode. That command
// would admit more than the traced flow, on a whole interface.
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

// route is the stage that finds the far gateway, and checks that this host routes the destination into the tunnel. For a
// destination at this site, it runs the remaining stages through ownLAN and ends the trace.
func (t *tracer) route(ctx context.Context) bool {
	to := t.Flow.To
	id, routed := t.peerFor(to)
	t.far = t.announcer(to)
	if routed {
		t.far, _ = t.cfg.Registry.Get(id)
	}
	if t.far != nil {
		t.prefix = announcedPrefix(t.far, to)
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
		t.addStage(stageRoute, unknown, "not tested: a route of this host for %v wins over the exit node", to)
		return false
	case !t.prefix.IsValid() && model.UsesExit(to) && t.sourceNamed && !model.InExitNetworks(t.Flow.From):
		t.addStage(stageRoute, unknown, "not tested: %v is not in exitNetworks, so its packets follow the routes of this host", t.Flow.From)
		return false
	case t.far == nil && model.UsesExit(to):
		return t.stop(stageRoute, "the exit node is unavailable", t.exitFaults()...)
	case t.far == nil:
		return t.stop(stageRoute, "no route", finding.Finding{
			Check: "no-route", Cause: fmt.Sprintf("no gateway announces a prefix with %v", to),
			Fix: "if the address is right, grant its prefix to its site's gateway and announce it there; meshd routes lists the prefixes",
		})
	case !routed && peers.SameSite(t.far.Chain, t.cfg.Self.Chain()):
		t.addStage(stageRoute, passed, "%v is at this site", t.prefix)
		return t.ownLAN(ctx)
	case t.sourceNamed && t.linkTo(t.Flow.From) == t.cfg.Interface:
		return t.stop(stageRoute, "the flow does not pass this gateway", finding.Finding{
			Check: "no-route", Cause: fmt.Sprintf("neither %v nor %v is at this site", t.Flow.From, to), Fix: "run this command on the gateway of one of the two",
		})
	}
	refused := t.cfg.Reconciler.Desired().Refused
	if at := slices.IndexFunc(refused, func(r engine.Refused) bool { return r.Prefix.Contains(to) }); at >= 0 && !routed {
		cause := fmt.Sprintf("%v of %s is not installed here: %s", refused[at].Prefix, refused[at].Name, refused[at].Reason)
		return t.stop(stageRoute, "the route is not installed", t.collision(cause))
	}
	if !routed && !t.alive(t.far) { // the path stage explains why the far gateway is down
		t.addStage(stageRoute, passed, "%v is announced by %s", t.prefix, nameOf(t.far))
		return t.path(ctx)
	}
	if !t.prefix.IsValid() {
		return t.addStage(stageRoute, passed, "the default route, through the exit node %s", nameOf(t.far))
	}
	return t.hostRoute(routed)
}

// hostRoute completes the route stage for a destination that the far gateway announces. It checks that the routes of this
// host lead into the tunnel. routed says whether the mesh routes the destination to a peer.
func (t *tracer) hostRoute(routed bool) bool {
	to := t.Flow.To
	switch r, err := t.cfg.Network.Route(to); {
	case routed && errors.Is(err, errors.ErrUnsupported): // without a TUN device, there is no route of the host to check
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
	return t.addStage(stageRoute, passed, "%v through %s of site %s", t.prefix, nameOf(t.far), t.far.Chain.Certificate.Site)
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

// collision returns the finding for a destination that this host does not route into the tunnel. If a route of this host
// overrides the mesh's route and may be deleted, the finding has the command for that.
func (t *tracer) collision(cause string) finding.Finding {
	f := finding.Finding{
		Check: "route-collision", Cause: cause,
		Fix: fmt.Sprintf("see ip route get %v, meshd routes and \"accept:\"; if two networks have these addresses, renumber one, or map both (docs/overlapping-lans.md)", t.Flow.To),
	}
	r, ok := t.cfg.Host.Facts().Overrides(t.Flow.To, t.prefix)
	if ok && r.DeleteCommand() != "" && !t.cfg.Reconciler.Site().IsTunnelRoute(r.Interface, r.Prefix) {
		f.Fix = "delete the route of this host, unless that address is meant to be reached without the mesh"
		f.Command = r.DeleteCommand()
	}
	return f
}

// forwarding is the stage that sends the flow while both gateways observe it, and reports whether the flow has entered the
// tunnel. If the operator has named no source, it tries the address of a LAN host, and then this gateway's own address.
func (t *tracer) forwarding(ctx context.Context) bool {
	own := t.ownSource()
	if !t.sourceNamed {
		t.Flow.From = cmp.Or(t.lanSource(), own)
	}
	if !t.Flow.From.IsValid() {
		return t.stop(stageForwarding, "the source is not accepted", finding.Finding{
			Check: "no-source", Cause: "this gateway has no IPv4 prefix, and other sites accept only granted sources",
			Fix: "grant it a prefix or an address: meshd grants add GATEWAY CIDR on an issuer",
		})
	}
	err := t.observe(ctx, true)
	if err != nil && !t.sourceNamed && t.Flow.From != own && own.IsValid() {
		t.skip("the packets of LAN hosts, in place of which this gateway sends its own: %v", err)
		t.Flow.From = own
		err = t.observe(ctx, true)
	}
	if err != nil {
		return t.unobserved(ctx, err)
	}
	if t.droppedByACL(ctx) || t.stopsAt(stageForwarding, stageForwarding, t.here.requestFindings()) {
		return false
	}
	if f := t.here.Fates[flowtrace.Request]; f.Out == "" {
		return t.notSent(stageForwarding)
	}
	return t.addStage(stageForwarding, passed, "%s", t.crossingText(t.here.in, t.here.out))
}

// crossingText describes through which interfaces packets have passed this gateway. "" stands for this host itself.
func (t *tracer) crossingText(in, out string) string {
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
	t.addStage(stage, unknown, "no packet could be sent")
	t.add(t.warnings(blockingChecks)...)
	t.add(newFinding(checkNoAnswer, "the packets from %v did not enter %s: the interface towards that address may be down",
		t.Flow.From, t.name()))
	return false
}

// ownSource returns the address from which this gateway's own packets reach the destination, or the zero value.
func (t *tracer) ownSource() netip.Addr {
	if isGranted(t.ownRecord(), t.Flow.From) {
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

// lanSource returns the address of a LAN host that can serve as the source of the flow, or the zero value. It prefers hosts
// in the neighbour cache to guessed addresses.
func (t *tracer) lanSource() netip.Addr {
	hosts := t.knownHosts()
	for _, lan := range t.lans() {
		hosts = append(hosts, hostOf(lan), hostOf(lan).Next())
	}
	// If exitNetworks is set, only its hosts send through the exit node.
	if model := t.cfg.Reconciler.Site(); !t.prefix.IsValid() && len(model.ExitNetworks) > 0 {
		var selected []netip.Addr
		for _, p := range model.ExitNetworks {
			selected = append(selected, model.Map.ToMesh(hostOf(p)), model.Map.ToMesh(hostOf(p).Next()))
		}
		hosts = slices.DeleteFunc(append(hosts, selected...), func(a netip.Addr) bool { return !model.InExitNetworks(a) })
	}
	for _, host := range hosts {
		_, active := t.cfg.Site.Rank(host)
		sameFamily := host.Is4() == t.Flow.To.Is4()
		if !active || !sameFamily || t.Flow.To == t.far.Overlay || !t.cfg.Host.Managed() {
			continue
		}
		if t.isLANLink(t.linkTo(host)) {
			return host
		}
	}
	return netip.Addr{}
}

// observe sends the flow and observes it at this gateway. With askFar, the far gateway also observes the flow. observe
// stores the results in t, and returns an error if this gateway cannot send or observe.
func (t *tracer) observe(ctx context.Context, askFar bool) error {
	c := t.newCrossing(t.Flow, newToken())
	sender, err := c.openSender()
	if err != nil {
		return err
	}
	defer sender.Close()
	var rtt time.Duration
	t.farErr = errNoAnswer
	if p, _ := t.cfg.Prober.Path(t.far.ID); askFar && p.Alive {
		var resp peerapi.Response
		resp, t.farErr = t.ask(ctx, t.far, peerapi.Request{Op: peerapi.OpObserve, Flow: t.Flow})
		if t.farErr == nil {
			c.config.Token = resp.Trace.Token // the far gateway recognises only its own token
			t.farObserved = true
		}
		rtt = p.RTT
	}
	err = c.sendAndObserve(ctx, sender, rtt)
	if t.farObserved { // also after an error, because the request ends the far gateway's observation
		var resp peerapi.Response
		resp, t.farErr = t.ask(ctx, t.far, peerapi.Request{Op: peerapi.OpObserved, Token: c.config.Token})
		t.farTrace = resp.Trace
		t.farObserved = t.farErr == nil && err == nil
	}
	if err != nil {
		return err
	}
	t.here = c
	if !c.answered() {
		t.replyErr = errLost
	}
	if c.Untraced != nil {
		t.skip("the firewall rules of %s: %v", t.name(), c.Untraced)
	}
	return nil
}

// unobserved replaces the forwarding stage on a gateway that cannot observe, for the reason why. It sends an ordinary ping,
// or opens a TCP connection and closes it, and stores the outcome in t.replyErr. It always continues the trace.
func (t *tracer) unobserved(ctx context.Context, why error) bool {
	t.farErr = why
	if t.cfg.Host.Managed() || t.sourceNamed {
		t.addStage(stageForwarding, unknown, "%s cannot observe packets: %v", t.name(), why)
		t.add(t.warnings(blockingChecks)...)
	}
	ctx, cancel := context.WithTimeout(ctx, smallTimeout)
	defer cancel()
	switch {
	case t.Flow.Protocol == "udp":
		t.replyErr = errors.ErrUnsupported
	case t.sourceNamed && t.linkTo(t.Flow.From) != "": // an ordinary socket cannot send from the address of another host
		t.replyErr = errors.ErrUnsupported
	case t.Flow.Protocol == "icmp":
		t.replyErr = t.cfg.Network.Echo(ctx, t.Flow.To, 0)
	default:
		var conn net.Conn
		conn, t.replyErr = t.cfg.Network.DialContext(ctx, "tcp", netip.AddrPortFrom(t.Flow.To, t.Flow.Port).String())
		if t.replyErr == nil {
			_ = conn.Close() // only the handshake matters
		}
	}
	return true
}

// ownLAN runs the stages for a destination at this site: forwarding, lan and return.
func (t *tracer) ownLAN(ctx context.Context) bool {
	if r, err := t.cfg.Network.Route(t.Flow.To); !t.sourceNamed && err == nil {
		t.Flow.From = r.Source
	}
	err := errors.New("it has no route to the host")
	if t.Flow.From.IsValid() || !t.cfg.Host.Managed() {
		err = t.observe(ctx, false)
	}
	if err != nil {
		return t.unobserved(ctx, err) && t.destinationStage(stageLAN)
	}
	c := t.here
	if !c.Fates[flowtrace.Request].Seen() {
		return t.notSent(stageForwarding)
	}
	if t.droppedByACL(ctx) || t.stopsAt(stageForwarding, stageForwarding, c.requestFindings()) {
		return false
	}
	findings := c.examineServer(ctx, true)
	for i, f := range findings {
		findings[i] = t.withOwnRoutes(f, t.Flow.To)
	}
	if !slices.ContainsFunc(findings, isAboutGateway) {
		t.addStage(stageForwarding, passed, "%s", t.crossingText(c.in, c.out))
	}
	// The host answers this gateway's own address. Test whether its replies to other sites also come back.
	if _, active := t.cfg.Site.Rank(t.Flow.To); active && c.answered() && !t.sourceNamed && c.out != "" {
		var result Result
		t.returnRoutes(ctx, &result, t.peersUp(), []netip.Addr{t.Flow.To})
		for i, f := range result.Findings {
			result.Findings[i] = t.withKnownCause(ctx, f, t.cfg.Map.ToLAN(t.Flow.To), c.out)
		}
		findings = result.Findings
		t.Skipped = append(t.Skipped, result.Skipped...)
	}
	if t.stopsAt(stageForwarding, stageLAN, findings) {
		return false
	}
	return t.destinationStage(stageLAN) && t.returnPath(ctx)
}

// destinationStage adds the stage of the destination host when no finding has ended the trace. It reports whether the
// destination has accepted the flow.
func (t *tracer) destinationStage(stage string) bool {
	switch to := t.Flow.To; {
	case t.replyErr == nil:
		return t.addStage(stage, passed, "%v answers", to)
	case netcopy.IsRefused(t.replyErr):
		t.addStage(stage, unknown, "the flow is refused, and no gateway has seen by whom")
		t.add(newFinding(checkPortClosed, "%v, or a firewall on the way, refuses connections to TCP port %d", to, t.Flow.Port))
	case errors.Is(t.replyErr, errors.ErrUnsupported):
		t.addStage(stage, unknown, "not tested: this gateway cannot send such packets; without device tun, give a TCP port with --port")
	case t.Flow.Protocol == "udp":
		t.addStage(stage, unknown, "%v sends no reply, as many UDP services do for a datagram that they do not understand", to)
	default:
		t.addStage(stage, unknown, "no reply comes back, and where the packets stop was not seen")
		if !slices.ContainsFunc(t.Findings, isWarning) {
			t.add(newFinding(checkNoAnswer, "%v does not answer, and no gateway has seen where the flow stops", to))
		}
	}
	return false
}

// returnPath runs the last stages, which follow the replies: through this gateway, and at the source host if the operator
// has named the source. It always ends the trace.
func (t *tracer) returnPath(ctx context.Context) bool {
	c := t.here
	if c == nil || t.stopsAt(stageReturn, stageReturn, c.replyFindings()) {
		return false
	}
	reply := c.Fates[flowtrace.Reply]
	sourceInLAN := c.in != "" && c.in != t.cfg.Interface
	var findings []finding.Finding
	// Test the source if the operator has named it, or if the replies did not leave towards it. A reset from the source
	// has already shown its route.
	if sourceInLAN && !c.clientResets && (t.sourceNamed || reply.Out == "") {
		findings = c.examineClient(ctx)
	}
	if slices.ContainsFunc(findings, isAboutGateway) {
		return !t.stopsAt(stageReturn, stageNearLAN, findings)
	}
	if reply.Out == "" && c.in != "" {
		t.addStage(stageReturn, passed, "the replies pass %s up to %s", t.name(), c.in)
	} else {
		t.addStage(stageReturn, passed, "%s", strings.Replace(t.crossingText(c.out, c.in), "packets", "replies", 1))
	}
	for i, f := range findings {
		findings[i] = t.withOwnRoutes(f, t.Flow.From)
	}
	switch {
	case !sourceInLAN: // there is no source host to report on
	case !t.sourceNamed:
		t.skip("the routes and the firewall of the source host, which --from names")
	case t.stopsAt(stageReturn, stageNearLAN, findings): // stopsAt has added the failed stage
	case c.clientResets || c.clientPings:
		t.untestedSource(fmt.Sprintf("routes %v through %s", t.Flow.To, t.name()))
	default:
		t.untestedSource("answers no test of its routes")
	}
	return false
}

// untestedSource adds the stage of the source host. This gateway has sent the flow with that host's address, so the host's
// own firewall was not tested. seen says what is known about the host's routes.
func (t *tracer) untestedSource(seen string) {
	t.addStage(stageNearLAN, unknown, "%v %s; whether its own firewall passes the flow was not seen", t.Flow.From, seen)
	test := "run the application there"
	switch t.Flow.Protocol {
	case "tcp":
		test = fmt.Sprintf("run there: nc -vz -w 3 %v %d", t.Flow.To, t.Flow.Port)
	case "icmp":
		test = fmt.Sprintf("run there: ping -c 3 %v", t.Flow.To)
	}
	t.skip("the firewall of %v, in whose name %s has sent the flow; to test it, %s", t.Flow.From, t.name(), test)
}

// path is the stage of the tunnel between the two gateways. It checks that the far gateway answers probes, that there is a
// WireGuard session, that neither the underlay nor the tunnel loses packets, and that large packets pass.
func (t *tracer) path(ctx context.Context) bool {
	name := nameOf(t.far)
	p, ok := t.cfg.Prober.Path(t.far.ID)
	if !ok || !p.Alive {
		found := slices.DeleteFunc(t.cfg.Report.Findings(), func(f finding.Finding) bool {
			aboutUnderlay := f.Check == router.CheckPort || f.Check == router.CheckUplink || f.Check == router.CheckReversePath
			return !aboutUnderlay && !mentions(f, name)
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
		return t.replyErr == nil || t.farTrace.Arrived // continue if packets get through, because there may be a second fault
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
	return t.addStage(stagePath, passed, "%s, RTT %v, loss %.0f%%", kind, p.RTT.Round(10*time.Microsecond), 100*p.Loss)
}

// lostInTunnel describes packets that one gateway has seen enter the tunnel, and the other has not seen arrive. It returns
// "" if the observations show no such loss.
func (t *tracer) lostInTunnel() string {
	const text = "%s sends the %s into the tunnel, and they do not arrive at %s"
	shared, active := t.cfg.Site.Rank(t.Flow.From)
	switch {
	case !t.farObserved || !t.cfg.Registry.SameOrganisation(t.far): // the far gateway has not said what arrived
	case t.farTrace.Blocked || !t.lost(): // the far gateway stops the flow, or an answer has come back
	case !t.farTrace.Arrived:
		return fmt.Sprintf(text, t.name(), "packets", nameOf(t.far))
	case t.farTrace.Replied && (!shared || active): // on a standby, the replies are missing because they go to the active gateway
		return fmt.Sprintf(text, nameOf(t.far), "replies", t.name())
	}
	return ""
}

// passesLarge pings a destination that has answered, with packets of the largest size that the flow would use. If those
// pings are lost, it pings the far gateway itself. If large packets reach the far gateway, it sets t.tooLarge for the
// farLAN stage. Otherwise it fails the path stage. It reports whether the trace continues.
func (t *tracer) passesLarge(ctx context.Context) bool {
	most := t.cfg.MTU
	if t.here != nil {
		if reply := t.here.Fates[flowtrace.Reply].First; reply.MSS > 0 {
			most = min(most, reply.MSS+2*20) // with the headers of IPv4 and TCP; IPv6 has 20 bytes more
		}
	}
	if t.replyErr != nil || t.farTrace.Blocked || t.echo(ctx, t.Flow.To, 0, smallTimeout/2) != nil {
		return true
	}
	size := t.largestPassingSize(ctx, t.Flow.To, most)
	if size == most {
		return true
	}
	f := t.blackHole(t.Flow.To.String(), size)
	if t.Flow.To != t.far.Overlay {
		answers := inParallel([]int{t.cfg.MTU, 0}, func(size int) bool { return t.echo(ctx, t.far.Overlay, size, smallTimeout) == nil })
		answersLarge, answersSmall := answers[0], answers[1]
		switch {
		case answersLarge:
			t.tooLarge = true
			return true
		case !answersSmall:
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
	return t.replyErr != nil && !errors.Is(t.replyErr, errors.ErrUnsupported) && !netcopy.IsRefused(t.replyErr)
}

// mentions reports whether the cause of a finding has the name of a gateway as a word.
func mentions(f finding.Finding, gateway string) bool {
	return slices.Contains(strings.FieldsFunc(f.Cause, func(r rune) bool { return strings.ContainsRune(" ,:;()", r) }), gateway)
}
