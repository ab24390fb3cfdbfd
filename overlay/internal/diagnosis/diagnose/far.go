package diagnose

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// The last stages at the far site rest on the far gateway's answer, t.farTrace. How much that answer says varies:
//
//   - A gateway of this organisation that has observed the flow says whether the requests arrived, and sends findings.
//   - A gateway of another organisation says only whether the flow stops there (Blocked).
//   - A gateway that has not observed the flow can only name the checks for which its status has warnings.
//
// t.replyErr is nil if the destination has accepted the flow. A stage method returns whether the trace continues.

// farGateway is the stage that reports what the destination's gateway has observed. If that gateway has not observed the
// flow, farGateway asks for its warnings instead.
func (t *tracer) farGateway(ctx context.Context) bool {
	name := nameOf(t.far)
	if !t.farObserved {
		resp, err := t.ask(ctx, t.far, peerapi.Request{Op: peerapi.OpTrace, Flow: t.Flow})
		t.farTrace = resp.Trace
		if err != nil {
			t.farErr = err
		}
	}
	if t.Flow.To == t.far.Overlay || t.Flow.To == t.farTrace.NextHop { // both are addresses of the far gateway itself
		t.farTrace.Local = true
	}
	findings := t.farFindings(gatewayChecks) // the findings about the gateway, as opposed to its LAN
	if t.farTrace.Local {                    // the destination is that gateway
		findings = append(findings, t.farFindings(lanChecks)...)
	}
	answered := t.replyErr == nil
	// Use the best evidence that there is: the far gateway's findings, then its observation, then a reply.
	switch {
	case t.stopsAt(stageFarGateway, stageFarGateway, findings):
		return false
	case t.farObserved && t.farTrace.Blocked:
		return t.stop(stageFarGateway, "the flow stops at "+name, t.farProblem())
	case t.farObserved && t.farTrace.Arrived && t.farTrace.Local:
		return t.addStage(stageFarGateway, passed, "the packets arrive at %s", name)
	case t.farObserved && t.farTrace.Arrived && !t.prefix.IsValid(): // without an announced prefix, the far gateway is the exit
		return t.addStage(stageFarGateway, passed, "the packets arrive at %s, which forwards them to the internet", name)
	case t.farObserved && t.farTrace.Arrived:
		return t.addStage(stageFarGateway, passed, "the packets arrive at %s, which forwards them into its LAN", name)
	case answered && t.farTrace.Local && len(t.farTrace.Checks) > 0:
		return t.stop(stageFarGateway, name+" answers, but may drop the packets of its LAN", t.farProblem())
	case answered:
		return t.addStage(stageFarGateway, passed, "%s passes packets in both directions", name)
	case t.farObserved: // for example a gateway of another organisation, which does not say what has arrived
		return t.addStage(stageFarGateway, unknown, "%s has not seen the flow stop on its host, and says no more", name)
	case t.farTrace.Blocked: // a warning in its status may be the cause, but no observation proves that
		t.add(t.farProblem())
	}
	return t.addStage(stageFarGateway, unknown, "%s has not observed the flow: %s", name, peerapi.Explain(t.farErr))
}

// farFindings returns those findings of the far gateway whose checks are in checks, which is gatewayChecks or lanChecks.
// It takes only the text of the cause from the far gateway. This gateway supplies the fixes and the commands, so that no
// peer can suggest a command to the operator.
func (t *tracer) farFindings(checks []check.Check) (all []finding.Finding) {
	for _, o := range t.farTrace.Findings[:min(len(t.farTrace.Findings), maxNamed)] {
		if !slices.Contains(checks, o.Check) {
			continue
		}
		f := newFinding(o.Check, "%.600s", printable(o.Cause))
		f.Note = o.Note
		if isAboutGateway(f) && isWarning(f) {
			f = t.withFarTrace(f)
		}
		// Choose a fix that suits the destination: an attached peer, or a LAN host that needs routes through the far gateway.
		attached := slices.ContainsFunc(t.far.Attached, func(a record.Attached) bool { return a.Prefix.Contains(t.Flow.To) })
		switch {
		case attached && f.Check == check.ReturnRoute:
			f.Fix = fixAttachedRoutes
		case attached && f.Check == check.NoAnswer:
			f.Fix = "the destination is within the prefix of an attached peer, and only " + nameOf(t.far) + " knows the state of that peer's session"
			f = t.withFarTrace(f)
		case isGranted(t.far, t.farTrace.NextHop) && t.farTrace.NextHop.Is4() == t.Flow.To.Is4(): // the reported next hop is plausible
			f = t.withRoutes(f, t.Flow.To, t.farTrace.NextHop, t.far.Chain.Certificate.Site)
		}
		all = append(all, f)
	}
	return all
}

// printable replaces the characters of a peer's text that are not printable with spaces.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, text)
}

// withFarTrace sets the command of f to a trace of the same flow on the far gateway, which prints the fix there.
func (t *tracer) withFarTrace(f finding.Finding) finding.Finding {
	words := []string{"meshd", "doctor", "--from", t.Flow.From.String(), "--to", t.Flow.To.String()}
	if t.Flow.Port != 0 {
		words = append(words, "--port", strconv.Itoa(int(t.Flow.Port)))
	}
	if t.Flow.Protocol == "udp" {
		words = append(words, "--udp")
	}
	f.Command, f.Host = finding.Command(words...), nameOf(t.far)
	return f
}

// farProblem returns the finding for a far gateway that reports a problem without its cause. The finding has the command
// that explains the problem on that gateway.
func (t *tracer) farProblem() finding.Finding {
	name, checks := nameOf(t.far), t.farTrace.Checks
	f := doctorOn(t.far, finding.Finding{
		Check: check.FarGateway, Cause: name + " reports a problem on its host" + reasons(checks),
		Fix: "its operator gets the cause and the fix there",
	})
	switch {
	case slices.Equal(checks, []string{checkNoRouteBack}):
		// Without --to, doctor reports a route for a part of a prefix at most as a note.
		f.Command += " --to " + t.Flow.From.String()
	case t.farObserved:
		f.Cause = name + " has seen the flow or its replies stop on its host"
		f = t.withFarTrace(f)
	}
	return f
}

// reasons lists the checks of a peer's answer for the end of a cause. It names only checks that this release knows, so
// that no text of the peer is shown.
func reasons(checks []string) string {
	known := []string{checkNoRouteBack, checkNoRoute, check.FirewallRule.String()}
	for _, c := range blockingChecks {
		known = append(known, c.String())
	}
	known = slices.DeleteFunc(known, func(c string) bool { return !slices.Contains(checks, c) })
	if len(known) == 0 {
		return ""
	}
	return ": " + strings.Join(known, ", ")
}

// farLAN is the stage that reports what the destination host has answered.
func (t *tracer) farLAN(context.Context) bool {
	to, name := t.Flow.To, nameOf(t.far)
	// If a reply has arrived although the far gateway has missed it, the reply has passed another gateway of that site.
	// Of the findings about the LAN, only a low TTL still counts then.
	findings := slices.DeleteFunc(t.farFindings(lanChecks), func(f finding.Finding) bool {
		return t.replyErr == nil && f.Check != check.LowTTL
	})
	if t.here != nil && len(findings) == 0 && !t.farTrace.Blocked {
		findings = t.here.refusal() // a TCP reset or an ICMP error that this gateway has seen come back
	}
	switch {
	case t.tooLarge: // the path stage has found that large packets reach the far gateway, but not the destination
		return t.stop(stageFarLAN, "large packets are lost", finding.Finding{
			Check: check.HostMTU,
			Cause: fmt.Sprintf("packets of %d bytes reach %s, but %v answers only smaller ones: it or a link in that LAN has a lower MTU, or a firewall drops large pings", t.cfg.MTU, name, to),
			Fix:   fmt.Sprintf("give that host, the switches and the LAN interface of %s the same MTU", name),
		})
	case t.replyErr == nil && t.farTrace.Local && t.prefix.IsValid():
		return t.addStage(stageFarLAN, unknown, "not tested: that address is the gateway's own; give --to the address of a LAN host")
	case len(findings) > 0 && !t.farObserved: // the far gateway may have sent the refusal in the host's name
		t.addStage(stageFarLAN, unknown, "the flow is refused by %v, or by %s in its name", to, name)
		t.add(findings...)
		return false
	case t.stopsAt(stageFarGateway, stageFarLAN, findings):
		return false
	case t.farTrace.Absent && t.replyErr != nil:
		return t.stop(stageFarLAN, "the host is not there",
			newFinding(check.HostDown, "%v does not answer ARP or neighbour discovery in the LAN of %s", to, name))
	}
	return t.destinationStage(stageFarLAN)
}
