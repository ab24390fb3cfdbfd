package diagnose

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/finding"
	"github.com/planetmesh/planetmesh/internal/netcopy"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/reconcile"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/site"
)

// Stage is overlay.Stage.
type Stage struct {
	Name  string
	State string
	Text  string
}

// The names and states of stages, which overlay.Stage documents.
const (
	stageRoute      = "route"
	stageForwarding = "forwarding"
	stageACL        = "acl"
	stagePath       = "path"
	stageFarGateway = "far-gateway"
	stageFarLAN     = "far-lan"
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
	far    *record.Record
	prefix netip.Prefix // of far, with the destination
	reply  error        // of the probe: nil for an answer
	size   int          // of the largest ping that the destination answers, if it answers pings
}

// Trace follows a TCP connection to a port, or with port 0 a ping, from this gateway to a host. It takes up to 15 s.
func (s *Service) Trace(ctx context.Context, to netip.Addr, port uint16) Trace {
	s.cfg.Host.Check()
	t := &tracer{Service: s, Trace: Trace{Flow: peerapi.Flow{To: to, Protocol: "icmp"}}}
	if port != 0 {
		t.Flow.Protocol, t.Flow.Port = "tcp", port
	}
	for _, stage := range []func(context.Context) bool{t.route, t.forwarding, t.acl, t.path, t.farGateway} {
		if !stage(ctx) {
			break
		}
	}
	return t.Trace
}

func (t *tracer) stage(name, state, format string, args ...any) bool {
	t.Stages = append(t.Stages, Stage{name, state, fmt.Sprintf(format, args...)})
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

func (t *tracer) route(ctx context.Context) bool {
	to := t.Flow.To
	id, routed := t.cfg.Reconciler.PeerFor(to)
	for _, r := range t.cfg.Registry.Members() {
		if p := announces(r, to); routed && r.ID == id || !routed && (p.Bits() > t.prefix.Bits() || p.IsValid() && p == t.prefix && r.ID == t.cfg.Self.ID) {
			t.far, t.prefix = r, p
		}
	}
	unreachable := t.cfg.Reconciler.Unreachable()
	switch at := slices.IndexFunc(unreachable, func(u reconcile.Unreachable) bool { return u.Prefix.Contains(to) }); {
	case t.far == nil && at >= 0:
		u := unreachable[at]
		return t.stop(stageRoute, "no route", finding.Finding{
			Check: "no-route", Cause: fmt.Sprintf("no gateway announces a prefix with %v, and %v of site %s has an unreachable route: %s", to, u.Prefix, u.Site, u.Reason),
			Fix: "announce it at that site; if the address lies outside the mesh, list the prefixes to import in accept, or add a route for it",
		})
	case t.far == nil:
		return t.stop(stageRoute, "no route", finding.Finding{
			Check: "no-route", Cause: fmt.Sprintf("no gateway announces a prefix with %v", to),
			Fix: "if the address is right, grant its prefix to its site's gateway and announce it there; meshd routes lists the prefixes",
		})
	case !routed && peers.SameSite(t.far.Chain, t.cfg.Self.Chain()):
		t.stage(stageRoute, passed, "%v is at this site", t.prefix)
		return t.forwarding(ctx) && t.ownLAN(ctx)
	}
	refused := t.cfg.Reconciler.Desired().Refused
	if at := slices.IndexFunc(refused, func(r engine.Refused) bool { return r.Prefix.Contains(to) }); at >= 0 && !routed {
		return t.stop(stageRoute, "the route is not installed", t.collision(fmt.Sprintf("%v of %s is not installed here: %s", refused[at].Prefix, refused[at].Name, refused[at].Reason)))
	}
	if !routed && !t.alive(t.far) {
		return t.stage(stageRoute, passed, "%v is announced by %s", t.prefix, nameOf(t.far))
	}
	switch r, err := t.cfg.Network.Route(to); {
	case routed && errors.Is(err, errors.ErrUnsupported):
	case routed && err == nil && r.Interface == t.cfg.Interface:
		t.Flow.From = r.Source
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

// collision adds to a cause the fix for the route of this host that has the destination.
func (t *tracer) collision(cause string) finding.Finding {
	f := finding.Finding{
		Check: "route-collision", Cause: cause,
		Fix: fmt.Sprintf("see ip route get %v, meshd routes and \"accept:\"; if two networks have these addresses, renumber one, or map both (docs/overlapping-lans.md)", t.Flow.To),
	}
	if r, ok := t.cfg.Host.Facts().Overrides(t.Flow.To, t.prefix); ok && r.DeleteCommand() != "" {
		f.Fix, f.Command = "delete the route of this host, unless that address is meant to be reached without the mesh", r.DeleteCommand()
	}
	return f
}

// forwarding seldom ends the trace: the probe is this host's own packet, and may pass where those of the LAN do not.
func (t *tracer) forwarding(context.Context) bool {
	found := t.warnings(blocking)
	if len(found) == 0 {
		found = t.ownRules()
	}
	nat := t.ownNAT()
	dropped := slices.IndexFunc(nat, func(f finding.Finding) bool { return !f.Note })
	if dropped >= 0 { // the probe is rewritten too, and its loss would say nothing about later stages
		return t.stop(stageForwarding, "this gateway rewrites the source", append(found, nat[dropped])...)
	}
	t.add(nat...)
	switch {
	case len(found) > 0:
		t.stop(stageForwarding, "this gateway may drop the packets of its LAN", found...)
	case t.cfg.Host.Managed():
		t.stage(stageForwarding, passed, "no firewall rule or setting of this host is known to drop them")
	}
	return true
}

// sharesLAN reports whether the destination is reached without the mesh.
func (t *tracer) sharesLAN() bool {
	return t.cfg.Reconciler.Site().Self.SharesLAN(site.PlacementOf(t.far))
}

// ownRules returns the firewall rules of this host that drop the flow when it is forwarded. For a remote destination,
// the gateway's address in the LAN stands for the hosts there.
func (t *tracer) ownRules() []finding.Finding {
	f := t.Flow
	if t.sharesLAN() {
		r, err := t.cfg.Network.Route(f.To)
		if err != nil {
			return nil
		}
		return t.rulesIntoLAN(netip.Addr{}, f.To, f.Port, r)
	}
	lan := t.interfaceWith(f.From)
	if !f.From.IsValid() || f.From == t.cfg.Self.Overlay || lan == t.cfg.Interface { // no LAN host has such a source
		return nil
	}
	return t.firewallRules(fw.Flow{In: lan, Out: t.cfg.Interface, From: f.From, To: f.To, Port: f.Port})
}

// ownLAN is the last stage for a host of this site.
func (t *tracer) ownLAN(ctx context.Context) bool {
	switch err := t.probe(ctx, t.Flow.Port); {
	case errors.Is(err, errors.ErrUnsupported):
		t.stage(stageLAN, unknown, "this gateway cannot send such a probe")
		return false
	case netcopy.IsRefused(err):
		return t.portClosed(stageLAN)
	case err != nil:
		return t.stop(stageLAN, "no answer", finding.Finding{
			Check: "host-down", Cause: fmt.Sprintf("%v does not answer this gateway: %v", t.Flow.To, err), Fix: "check its address, that it runs, and its firewall",
		})
	}
	var result Result
	if _, active := t.cfg.Site.Rank(t.Flow.To); active && t.echo(ctx, t.Flow.To, 0, smallTimeout) == nil {
		t.returnRoutes(ctx, &result, t.answering(), []netip.Addr{t.Flow.To})
	}
	if t.Skipped = result.Skipped; len(result.Findings) > 0 {
		return t.stop(stageLAN, "its replies to other sites do not come back", result.Findings...)
	}
	t.stage(stageLAN, passed, "%v answers", t.Flow.To)
	return false
}

func (t *tracer) portClosed(stage string) bool {
	return t.stop(stage, "the port is closed", finding.Finding{
		Check: "port-closed", Cause: fmt.Sprintf("%v is reached, and refuses connections to TCP port %d", t.Flow.To, t.Flow.Port),
		Fix: "start the service, or let it listen on that address",
	})
}

func (t *tracer) acl(ctx context.Context) bool {
	if !t.alive(t.far) {
		return t.stage(stageACL, unknown, "%s cannot be asked", nameOf(t.far))
	}
	own := &record.Record{Chain: t.cfg.Self.Chain(), Overlay: t.cfg.Self.Overlay}
	if !isGranted(own, t.Flow.From) && t.Flow.To != t.far.Overlay { // take the address of a host of the LAN
		for _, p := range t.cfg.Self.Granted() {
			if p.Addr().Is4() == t.Flow.To.Is4() && !isGranted(own, t.Flow.From) {
				t.Flow.From = p.Addr()
			}
		}
	}
	if !isGranted(own, t.Flow.From) && t.Flow.To.Is4() {
		return t.stop(stageACL, "the source is not accepted", finding.Finding{
			Check: "no-source", Cause: "this gateway has no IPv4 prefix, and other sites accept only granted sources",
			Fix: "grant it a prefix or an address: meshd ticket --gateway NAME --prefix CIDR on an issuer",
		})
	} else if !isGranted(own, t.Flow.From) {
		t.Flow.From = own.Overlay
	}
	ctx, cancel := context.WithTimeout(ctx, peerapi.Timeout)
	defer cancel()
	v, err := t.cfg.ACL.Evaluate(ctx, t.Flow)
	rule := fmt.Sprintf("%.200q", v.Rule) // the text of another gateway
	if v.Line != 0 {
		rule = fmt.Sprintf("line %d: %s", v.Line, rule)
	}
	switch {
	case err != nil:
		return t.stage(stageACL, unknown, "%v", err)
	case v.Allow:
		return t.stage(stageACL, passed, "allowed by %s: %s", v.Organisation, rule)
	}
	allow := fmt.Sprintf("allow from site:%s to %v %s", t.cfg.Self.Certificate().Site, t.Flow.To, t.Flow.Protocol)
	if t.Flow.Port != 0 {
		allow += fmt.Sprintf(" %d", t.Flow.Port)
	}
	return t.stop(stageACL, "denied", finding.Finding{
		Check: "acl-denied", Cause: fmt.Sprintf("the ACL of %s denies it at %s: %s", v.Organisation, nameOf(t.far), rule),
		Fix: fmt.Sprintf("if it should pass, put %q before that rule, and run meshd policy set on an issuer of %s", allow, v.Organisation),
	})
}

// probe sends a ping, or opens a connection and closes it.
func (t *tracer) probe(ctx context.Context, port uint16) error {
	if port == 0 {
		return t.echo(ctx, t.Flow.To, 0, smallTimeout)
	}
	ctx, cancel := context.WithTimeout(ctx, smallTimeout)
	defer cancel()
	conn, err := t.cfg.Network.DialContext(ctx, "tcp", netip.AddrPortFrom(t.Flow.To, port).String())
	if err == nil {
		_ = conn.Close() // it has answered
	}
	return err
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
	t.reply = t.probe(ctx, t.Flow.Port)
	session, known := t.cfg.Device.Stats()[t.far.WireGuard]
	if t.lost() && known && time.Since(session.LastHandshake) > sessionLifetime {
		return t.stop(stagePath, "no WireGuard session", doctorOn(t.far, finding.Finding{
			Check: "no-session", Cause: name + " answers probes, but no WireGuard handshake completes",
			Fix: "look for a firewall on the path that drops WireGuard; relayTLS avoids it (docs/nat.md)",
		}))
	}
	if t.reply == nil && t.Flow.Port == 0 {
		if t.size = t.largest(ctx, t.Flow.To); t.size < t.cfg.MTU && !t.tunnelPassesLarge(ctx) {
			return false
		}
	}
	kind := "direct"
	if !p.Relay.IsZero() {
		kind = "relayed by " + t.cfg.Registry.NameOf(p.Relay)
	} else if p.Via.IsTLS() {
		kind = "over TLS"
	}
	return t.stage(stagePath, passed, "%s, RTT %v, loss %.0f%%", kind, p.RTT.Round(10*time.Microsecond), 100*p.Loss)
}

// tunnelPassesLarge pings the far gateway itself, after large packets for the destination were lost. It ends the trace
// unless they pass that far.
func (t *tracer) tunnelPassesLarge(ctx context.Context) bool {
	f := t.blackHole(t.Flow.To.String(), t.size)
	if t.Flow.To != t.far.Overlay {
		switch answers := each([]int{t.cfg.MTU, 0}, func(size int) bool { return t.echo(ctx, t.far.Overlay, size, smallTimeout) == nil }); {
		case answers[0]:
			return true
		case !answers[1]:
			f.Cause += fmt.Sprintf("; %s itself answers no ping, so the lower MTU may also be in its LAN", nameOf(t.far))
		}
	}
	t.MTU = t.size
	return t.stop(stagePath, "large packets are lost", f)
}

// lost reports whether the probe was sent and nothing came back.
func (t *tracer) lost() bool {
	return t.reply != nil && !errors.Is(t.reply, errors.ErrUnsupported) && !netcopy.IsRefused(t.reply)
}

// mentions reports whether the cause of a finding has the name of a gateway as a word.
func mentions(f finding.Finding, gateway string) bool {
	return slices.Contains(strings.FieldsFunc(f.Cause, func(r rune) bool { return strings.ContainsRune(" ,:;()", r) }), gateway)
}

// farGateway asks the destination's gateway, and goes on to its LAN.
func (t *tracer) farGateway(ctx context.Context) bool {
	name := nameOf(t.far)
	resp, err := t.ask(ctx, t.far, peerapi.Request{Op: peerapi.OpTrace, Flow: t.Flow})
	answer := resp.Trace
	itself := t.Flow.To == t.far.Overlay || t.Flow.To == answer.NextHop // its answer says nothing about forwarding
	switch {
	case t.reply == nil && t.Flow.Port == 0 && t.size < t.cfg.MTU:
		t.stage(stageFarGateway, passed, "%s answers packets of %d bytes", name, t.cfg.MTU)
		return t.stop(stageFarLAN, "large packets are lost", finding.Finding{
			Check: "host-mtu",
			Cause: fmt.Sprintf("packets of %d bytes reach %s, but %v answers only smaller ones: it or a link in that LAN has a lower MTU, or a firewall drops large pings", t.cfg.MTU, name, t.Flow.To),
			Fix:   fmt.Sprintf("give that host, the switches and the LAN interface of %s the same MTU", name),
		})
	case t.reply == nil && !itself:
		t.stage(stageFarGateway, passed, "%s passes packets in both directions", name)
		return t.stage(stageFarLAN, passed, "%v answers", t.Flow.To)
	case t.reply == nil && len(answer.Checks) > 0:
		return t.stop(stageFarGateway, name+" answers, but may drop the packets of its LAN", t.farProblem(answer.Checks))
	case t.reply == nil:
		t.stage(stageFarGateway, passed, "%s answers", name)
		return t.stage(stageFarLAN, unknown, "not tested: that address is the gateway's own; give --to the address of a LAN host")
	case err != nil:
		t.stage(stageFarGateway, unknown, "%s did not say: %s", name, peerapi.Explain(err))
		t.skip("the firewall, forwarding and routes of %s: %s; read meshd status there", name, peerapi.Explain(err))
	case answer.Blocked:
		return t.stop(stageFarGateway, name+" drops the packets or their replies", t.farProblem(answer.Checks))
	case len(answer.Checks) > 0:
		t.stage(stageFarGateway, passed, "%s reports problems that do not concern its own address%s", name, reasons(answer.Checks))
	default:
		t.stage(stageFarGateway, passed, "%s reports no problem on its host", name)
	}
	if !isGranted(t.far, answer.NextHop) || answer.NextHop.Is4() != t.Flow.To.Is4() {
		answer.NextHop = netip.Addr{}
	}
	return t.farLAN(ctx, answer, err == nil)
}

// farProblem is the finding for the failed checks of the far gateway, with the command that explains them there.
func (t *tracer) farProblem(checks []string) finding.Finding {
	name := nameOf(t.far)
	f := doctorOn(t.far, finding.Finding{
		Check: "far-gateway", Cause: name + " reports a problem on its host" + reasons(checks), Fix: "its operator gets the cause and the fix there",
	})
	switch {
	case slices.Contains(checks, checkFirewallRule):
		f.Cause = fmt.Sprintf("a firewall of %s does not forward %s", name, describe(t.Flow.From, t.Flow.To, t.Flow.Port))
		f.Fix, f.Command, f.Host = "if they should pass, accept them in its forward chain: see nft list ruleset or iptables-save there", "", ""
	case slices.Equal(checks, []string{checkNoRouteBack}): // without --to, a route for a part of a prefix is at most a note
		f.Command += " --to " + t.Flow.From.String()
	}
	return f
}

// reasons lists those checks of an answer that this release knows, so that no text of the peer is shown.
func reasons(checks []string) string {
	known := slices.DeleteFunc(append([]string{checkNoRouteBack, checkNoRoute}, blocking...), func(c string) bool { return !slices.Contains(checks, c) })
	if len(known) == 0 {
		return ""
	}
	return ": " + strings.Join(known, ", ")
}

// farLAN says why the destination has not answered. asked is false if its gateway may still be the cause.
func (t *tracer) farLAN(ctx context.Context, answer peerapi.Trace, asked bool) bool {
	to, name := t.Flow.To, nameOf(t.far)
	stop := func(text string, f finding.Finding) bool {
		if !asked {
			text, f.Cause = text+", or "+name+" drops the packets", f.Cause+"; or "+name+", which could not be asked, does not forward"
		}
		return t.stop(stageFarLAN, text, f)
	}
	switch {
	case netcopy.IsRefused(t.reply):
		return t.portClosed(stageFarLAN)
	case t.lost() && (to == t.far.Overlay || to == answer.NextHop):
		return t.stop(stageFarLAN, "no answer", finding.Finding{
			Check: "host-firewall", Cause: fmt.Sprintf("%v is %s itself, which does not answer there", to, name),
			Fix: "accept these packets from the mesh interface in its input firewall; an overlay address also needs IPv6",
		})
	}
	pings := make(chan bool, 1)
	go func() { pings <- t.lost() && t.Flow.Port != 0 && t.probe(ctx, 0) == nil }() // ends within smallTimeout
	states, _ := t.pingFrom(ctx, t.far, []netip.Addr{to})                           // an error leaves the state unknown
	switch pinged := <-pings; {
	case pinged:
		return stop("the port is filtered", finding.Finding{
			Check: "host-firewall", Cause: fmt.Sprintf("%v answers pings, but not at TCP port %d: a firewall on it or in front of it drops them", to, t.Flow.Port),
			Fix: fmt.Sprintf("accept that port from %v there", t.Flow.From),
		})
	case answer.Absent && states[to] != cellUp:
		return stop("the host is not there", finding.Finding{
			Check: "host-down", Cause: fmt.Sprintf("%v does not answer ARP or neighbour discovery in the LAN of %s", to, name), Fix: "check its address, its cable and that it runs",
		})
	case !t.lost():
		t.skip("whether %v answers this gateway, which cannot send such a probe; with device netstack, give --port", to)
		return t.stage(stageFarLAN, unknown, "pinged by %s: %s", name, map[string]string{cellUp: "it answers", cellDown: "no answer", "": "not possible"}[answerOf(states[to])])
	case states[to] == cellUp:
		return stop("the host's replies do not come back", t.repliesElsewhere(to, answer.NextHop, name, t.cfg.Self.Certificate().Gateway, t.far.Chain.Certificate.Site))
	case states[to] == cellDown:
		return stop("no answer", finding.Finding{
			Check: "host-down", Cause: fmt.Sprintf("%v does not answer the pings of its own gateway %s either", to, name),
			Fix: "check its address and that it runs; if its firewall drops pings, try a TCP port with --port",
		})
	}
	t.skip("whether %v answers its own gateway: %s may not or cannot ping it for this one", to, name)
	return stop("no answer", finding.Finding{
		Check: "host-down", Cause: fmt.Sprintf("%v does not answer", to), Fix: "check that it runs, its firewall, and that it sends its replies to " + name,
	})
}

// answerOf returns the state of a cell if it is an answer, and else "".
func answerOf(state string) string {
	if state != cellUp && state != cellDown {
		return ""
	}
	return state
}
