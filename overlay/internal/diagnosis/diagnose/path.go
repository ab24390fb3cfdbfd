package diagnose

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/internal/system/netcopy"
	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// The path stage runs after the test packets of a trace were sent. t.here is this gateway's observation, or nil, and
// t.farTrace is the answer of the far gateway, t.far. t.replyErr is nil if the destination has accepted the flow.
//
// Probes are datagrams between the two gateways outside the WireGuard tunnel. Lost probes therefore point to the
// underlay, and lost test packets without lost probes point to the tunnel.

// path is the stage of the tunnel between the two gateways. It checks that the far gateway answers probes, that there is a
// WireGuard session, that neither the underlay nor the tunnel loses packets, and that large packets pass.
func (t *tracer) path(ctx context.Context) bool {
	name := nameOf(t.far)
	p, ok := t.cfg.Prober.Path(t.far.ID)
	if !ok || !p.Alive {
		// Report those findings of this gateway's status that may explain the silence.
		found := slices.DeleteFunc(t.cfg.Report.Findings(), func(f finding.Finding) bool {
			aboutUnderlay := f.Check == check.UDPPortFiltered || f.Check == check.UplinkDown || f.Check == check.RPFilter
			return !aboutUnderlay && !mentions(f, name)
		})
		return t.stop(stagePath, name+" does not answer", append(found, doctorOn(t.far, finding.Finding{
			Check: check.PeerDown, Cause: name + " answers no probe, neither directly nor through a relay",
			Fix: "check that meshd runs there, and that UDP passes in both directions",
		}))...)
	}
	for _, f := range t.cfg.Report.Findings() { // such as loss on this path
		if mentions(f, name) && !slices.Contains(t.Findings, f) {
			t.add(f)
		}
	}
	// Probes need no WireGuard session. Without a handshake within sessionLifetime, however, no session is valid.
	session, known := t.cfg.Device.Stats()[t.far.WireGuard]
	if t.lost() && known && time.Since(session.LastHandshake) > sessionLifetime {
		return t.stop(stagePath, "no WireGuard session", doctorOn(t.far, finding.Finding{
			Check: check.NoSession, Cause: name + " answers probes, but no WireGuard handshake completes",
			Fix: "look for a firewall on the path that drops WireGuard; relayTLS avoids it (docs/nat.md)",
		}))
	}
	if loss, _ := t.losses(ctx, []*record.Record{t.far}); len(loss.Findings) > 0 {
		t.stop(stagePath, "the underlay loses packets", loss.Findings...)
		return t.replyErr == nil || t.farTrace.Arrived // continue if packets get through, because there may be a second fault
	}
	if missing := t.lostInTunnel(); missing != "" {
		// The warning "impair" says that this gateway impairs its traffic on purpose, for WAN emulation.
		causes := append(t.warnings([]check.Check{check.Impair}), t.filtersTo(ctx, t.far)...)
		return t.stop(stagePath, "the tunnel loses the packets", append(causes, finding.Finding{
			Check: check.TunnelLoss, Cause: missing + ", although probes pass between the two",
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

// sessionLifetime is WireGuard's Reject-After-Time (WireGuard paper, section 6.1).
const sessionLifetime = 180 * time.Second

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
	// The test says something only if the flow works, and the destination answers a small ping.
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
