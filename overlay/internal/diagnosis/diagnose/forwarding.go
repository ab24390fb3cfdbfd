package diagnose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// The forwarding stage sends the test packets of a trace. They enter this gateway as if a LAN host had sent them, so that
// they meet the same routes and firewall rules as the host's traffic. The stage keeps its results for the later stages:
// this gateway's observation in t.here, the far gateway's answer in t.farTrace, and in t.replyErr whether the destination
// has accepted the flow.
//
// A stage method returns whether the trace continues: t.addStage returns true, and t.stop returns false.

// forwarding is the stage that sends the flow while both gateways observe it, and reports whether the flow has entered the
// tunnel. If the operator has named no source, it tries the address of a LAN host, and then this gateway's own address.
func (t *tracer) forwarding(ctx context.Context) bool {
	own := t.ownSource()
	if !t.sourceNamed {
		t.Flow.From = cmp.Or(t.lanSource(), own)
	}
	if !t.Flow.From.IsValid() {
		return t.stop(stageForwarding, "the source is not accepted", finding.Finding{
			Check: check.NoSource, Cause: "this gateway has no IPv4 prefix, and other sites accept only granted sources",
			Fix: "grant it a prefix or an address: meshd grants add GATEWAY CIDR on an issuer",
		})
	}
	const askFar = true
	err := t.observe(ctx, askFar)
	if err != nil && !t.sourceNamed && t.Flow.From != own && own.IsValid() {
		t.skip("the packets of LAN hosts, in place of which this gateway sends its own: %v", err)
		t.Flow.From = own
		err = t.observe(ctx, askFar)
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
	t.add(newFinding(check.NoAnswer, "the packets from %v did not enter %s: the interface towards that address may be down",
		t.Flow.From, t.name()))
	return false
}

// ownSource returns the address from which this gateway's own packets reach the destination, or the zero value. Other
// sites accept only granted sources. ownSource prefers the present source of the flow, then the address of a granted
// prefix, and then the overlay address, which is IPv6. For a flow to the far gateway's overlay address, it skips the prefixes.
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
		hosts = append(hosts, hostOf(lan), hostOf(lan).Next()) // two guesses, because one may be this gateway's address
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

// unobserved replaces the forwarding stage on a gateway that cannot observe packets; why is the reason. It sends an ordinary
// ping, or opens a TCP connection and closes it, and stores the outcome in t.replyErr. It always continues the trace.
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
