package diagnose

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// farGateway says what the destination's gateway has observed. One that has not observed is asked for its warnings.
func (t *tracer) farGateway(ctx context.Context) bool {
	name := nameOf(t.far)
	if !t.watched {
		resp, err := t.ask(ctx, t.far, peerapi.Request{Op: peerapi.OpTrace, Flow: t.Flow})
		if t.there = resp.Trace; err != nil {
			t.unasked = err
		}
	}
	t.there.Local = t.there.Local || t.Flow.To == t.far.Overlay || t.Flow.To == t.there.NextHop
	findings := t.farFindings(gatewayFixes)
	if t.there.Local { // the destination is that gateway
		findings = append(findings, t.farFindings(lanFixes)...)
	}
	switch {
	case t.stopsAt(stageFarGateway, stageFarGateway, findings):
		return false
	case t.watched && t.there.Blocked:
		return t.stop(stageFarGateway, "the flow stops at "+name, t.farProblem())
	case t.watched && t.there.Arrived && t.there.Local:
		return t.stage(stageFarGateway, passed, "the packets arrive at %s", name)
	case t.watched && t.there.Arrived && !t.prefix.IsValid():
		return t.stage(stageFarGateway, passed, "the packets arrive at %s, which forwards them to the internet", name)
	case t.watched && t.there.Arrived:
		return t.stage(stageFarGateway, passed, "the packets arrive at %s, which forwards them into its LAN", name)
	case t.reply == nil && t.there.Local && len(t.there.Checks) > 0:
		return t.stop(stageFarGateway, name+" answers, but may drop the packets of its LAN", t.farProblem())
	case t.reply == nil:
		return t.stage(stageFarGateway, passed, "%s passes packets in both directions", name)
	case t.watched:
		return t.stage(stageFarGateway, unknown, "%s has not seen the flow stop on its host, and says no more", name)
	case t.there.Blocked:
		t.add(t.farProblem())
	}
	return t.stage(stageFarGateway, unknown, "%s has not observed the flow: %s", name, peerapi.Explain(t.unasked))
}

// farFindings returns the findings of the far gateway that are about some checks. Only their causes are its text.
func (t *tracer) farFindings(fixes map[string]string) (all []finding.Finding) {
	for _, o := range t.there.Findings[:min(len(t.there.Findings), maxNamed)] {
		if fixes[o.Check] == "" {
			continue
		}
		f := found(o.Check, "%.600s", strings.Map(func(r rune) rune {
			if unicode.IsPrint(r) {
				return r
			}
			return ' '
		}, o.Cause))
		if f.Note = o.Note; gatewayFixes[o.Check] != "" && !f.Note {
			f = t.followThere(f)
		}
		attached := slices.ContainsFunc(t.far.Attached, func(a record.Attached) bool { return a.Prefix.Contains(t.Flow.To) })
		switch {
		case attached && f.Check == checkReturnRoute:
			f.Fix = fixAttachedRoutes
		case attached && f.Check == checkNoAnswer:
			f.Fix = "the destination is within the prefix of an attached peer, and only " + nameOf(t.far) + " knows the state of that peer's session"
			f = t.followThere(f)
		case isGranted(t.far, t.there.NextHop) && t.there.NextHop.Is4() == t.Flow.To.Is4():
			f = t.withRoutes(f, t.Flow.To, t.there.NextHop, t.far.Chain.Certificate.Site)
		}
		all = append(all, f)
	}
	return all
}

// followThere adds the command with which the far gateway follows the flow itself, and prints its fix.
func (t *tracer) followThere(f finding.Finding) finding.Finding {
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

// farProblem is the finding for a far gateway that has given no cause, with the command that explains it there.
func (t *tracer) farProblem() finding.Finding {
	name, checks := nameOf(t.far), t.there.Checks
	f := doctorOn(t.far, finding.Finding{
		Check: "far-gateway", Cause: name + " reports a problem on its host" + reasons(checks), Fix: "its operator gets the cause and the fix there",
	})
	switch {
	case slices.Equal(checks, []string{checkNoRouteBack}): // without --to, a route for a part of a prefix is at most a note
		f.Command += " --to " + t.Flow.From.String()
	case t.watched:
		f.Cause = name + " has seen the flow or its replies stop on its host"
		f = t.followThere(f)
	}
	return f
}

// reasons lists those checks of an answer that this release knows, so that no text of the peer is shown.
func reasons(checks []string) string {
	known := slices.DeleteFunc(append([]string{checkNoRouteBack, checkNoRoute, checkFirewallRule}, blocking...), func(c string) bool { return !slices.Contains(checks, c) })
	if len(known) == 0 {
		return ""
	}
	return ": " + strings.Join(known, ", ")
}

// farLAN says what the destination has answered.
func (t *tracer) farLAN(context.Context) bool {
	to, name := t.Flow.To, nameOf(t.far)
	findings := slices.DeleteFunc(t.farFindings(lanFixes), func(f finding.Finding) bool {
		return t.reply == nil && f.Check != checkTTL // the reply has passed another gateway of that site
	})
	if t.here != nil && len(findings) == 0 && !t.there.Blocked {
		findings = t.here.refusal()
	}
	switch {
	case t.tooLarge:
		return t.stop(stageFarLAN, "large packets are lost", finding.Finding{
			Check: "host-mtu",
			Cause: fmt.Sprintf("packets of %d bytes reach %s, but %v answers only smaller ones: it or a link in that LAN has a lower MTU, or a firewall drops large pings", t.cfg.MTU, name, to),
			Fix:   fmt.Sprintf("give that host, the switches and the LAN interface of %s the same MTU", name),
		})
	case t.reply == nil && t.there.Local && t.prefix.IsValid():
		return t.stage(stageFarLAN, unknown, "not tested: that address is the gateway's own; give --to the address of a LAN host")
	case len(findings) > 0 && !t.watched: // the far gateway may have sent the refusal in the host's name
		t.stage(stageFarLAN, unknown, "the flow is refused by %v, or by %s in its name", to, name)
		t.add(findings...)
		return false
	case t.stopsAt(stageFarGateway, stageFarLAN, findings):
		return false
	case t.there.Absent && t.reply != nil:
		return t.stop(stageFarLAN, "the host is not there", found(checkHostDown, "%v does not answer ARP or neighbour discovery in the LAN of %s", to, name))
	}
	return t.answer(stageFarLAN)
}
