package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/doctor"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// meshd health answers one of two questions through its exit code:
//   - With --prefix: do the other sites send that prefix to this gateway? keepalived then keeps the LAN's virtual IP
//     address here, so that both directions of a connection pass the same gateway.
//   - Without --prefix: does this gateway forward traffic? Only an observed fault fails the check.
//     A mere suspicion is printed as "unknown".

// healthLimit is how long the daemon may take to answer. A health checker that polls every
// second allows one second.
const healthLimit = 800 * time.Millisecond

func newHealth() *cobra.Command {
	var (
		p     paths
		words []string
	)
	cmd := &cobra.Command{
		Use:   "health",
		Short: "Health check for keepalived and load balancers",
		Long: `Health prints one line. It succeeds while this gateway is not drained, does not deny all new connections
for lack of the current ACL, is not seen to forward nothing, has no flowtable that bypasses its ACL, and has a working
tunnel to another site if there is one.
A gateway with exitNode also needs an exit that works. An OpenVPN server that reads a server.conf must be up;
any other OpenVPN server that is down is only named.
What the gateway cannot tell follows the word "unknown", and is no failure.
With --prefix it succeeds while this is the active gateway of its site for that prefix; then the LAN's virtual
IP address belongs here (docs/keepalived.md). A gateway of a pair that reaches no other gateway is not active.

It always fails on a gateway that was removed or replaced, has left, or whose certificate has expired.`,
		Example: `  meshd health
  meshd health --prefix 192.168.10.0/24`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			prefixes, err := parsePrefixes(words)
			if err != nil {
				return cli.Usage(err)
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), healthLimit)
			defer cancel()
			s, err := p.client().Status(ctx)
			if err != nil {
				return explain(err, &p)
			}
			// A fault of the exit gateway can fail the check too. The plain status only says that the exit has warnings, so
			// a second request fetches them.
			if exit, used := exitGateway(s); used && exit.HasWarnings && len(prefixes) == 0 {
				// After an error, the result lists the exit's findings as unknown.
				detailed, _ := ctl.GetStatus.Do(ctx, p.client(), ctl.StatusRequest{PeerFindings: true})
				s.PeerFindings = detailed.PeerFindings
			}
			line, err := health(s, prefixes)
			result := healthResult{Version: ctl.Version, Healthy: err == nil, Reason: line, Unknown: unknowns(s)}
			if err != nil {
				result.Reason = err.Error()
			}
			return cmp.Or(explain(err, &p), printResult(cmd, result, func(w io.Writer, r healthResult, _ bool) {
				fmt.Fprint(w, when(r.Healthy, r.Reason+"\n"))
			}))
		},
	}
	cmd.Flags().StringArrayVar(&words, "prefix", nil, "`CIDR` for which this gateway must be the active one; may be repeated")
	p.addRun(cmd)
	return withJSON(cmd)
}

// healthResult is the output of meshd health.
type healthResult struct {
	Version int      `json:"version"`
	Healthy bool     `json:"healthy"`
	Reason  string   `json:"reason"`
	Unknown []string `json:"unknown,omitempty"`
}

// health returns the line to print for a healthy gateway, or the reason why the check fails.
// With prefixes, the check asks whether this is the active gateway for all of them. Without, it asks whether this gateway forwards.
func health(s ctl.Status, prefixes []netip.Prefix) (string, error) {
	if err := s.CheckMember(); err != nil {
		return "", err
	}
	if end := s.Self.NotAfter; !end.IsZero() && s.Time.After(end) {
		return "", fmt.Errorf("the certificate of this gateway expired at %s", end.Local().Format(cli.TimeLayout))
	}
	var carried []string
	for _, prefix := range prefixes {
		switch carrier := activeGateway(s, prefix); carrier {
		case "":
			return "", fmt.Errorf("this gateway does not announce %v", prefix)
		case s.Self.Gateway:
			carried = append(carried, prefix.String())
		default:
			return "", fmt.Errorf("gateway %s carries %v", text(carrier).text, prefix)
		}
	}
	failing, tolerated := serversDown(s)
	faults := append(forwardingFaults(s), failing...)
	if len(carried) > 0 && isCutOffFromStandby(s) {
		return "", errors.New(printable(withoutTunnels(s) + "; another gateway of this site may carry " + strings.Join(carried, ", ")))
	}
	if len(carried) > 0 {
		// The other sites still send these prefixes here, so the LAN's virtual IP address must stay here too. Faults are
		// listed but do not fail the check: the standby gateway may have the same faults.
		return joinClauses("carries "+strings.Join(carried, ", "), append(faults, tolerated...), unknowns(s)), nil
	}
	if s.Self.Drained {
		return "", errors.New("this gateway is drained")
	}
	if len(faults) > 0 {
		return "", errors.New(printable(strings.Join(faults, "; ")))
	}
	up, members := countPeers(s)
	return joinClauses(fmt.Sprintf("%d of %d other gateways up", up, members), tolerated, unknowns(s)), nil
}

// serversDown describes the OpenVPN servers that are down. A server that reads a server.conf fails the check. Any other
// server is tolerated, because scripts and load balancers rely on exit code 0 for such a server.
func serversDown(s ctl.Status) (failing, tolerated []string) {
	for _, a := range s.Attachments {
		if a.Mode != attach.ModeServer || a.State != attach.StateDown {
			continue
		}
		cause := fmt.Sprintf("OpenVPN server %s is down: %s", a.Name, a.LastError)
		if a.InPlace {
			failing = append(failing, cause)
		} else {
			tolerated = append(tolerated, cause)
		}
	}
	return failing, tolerated
}

// isCutOffFromStandby reports whether the site has another gateway, and no gateway at all answers probes. This gateway
// then still counts itself as active, but no other site sends packets here. The site's other gateway has taken over,
// unless it shares the fault.
func isCutOffFromStandby(s ctl.Status) bool {
	isStandby := func(p core.PeerStatus) bool { return isOfOwnSite(s, p) && isExpected(p) }
	return slices.ContainsFunc(s.Peers, isStandby) && !slices.ContainsFunc(s.Peers, answersProbes)
}

// joinClauses builds the line of a successful check.
func joinClauses(result string, faults, unknown []string) string {
	clauses := append([]string{result}, faults...)
	for _, u := range unknown {
		clauses = append(clauses, "unknown: "+u)
	}
	return printable(strings.Join(clauses, "; "))
}

// forwardingFaults returns the observed causes that keep this gateway from forwarding the traffic of its site.
// It selects findings by the names of their checks, which docs/reference/doctor.md describes.
func forwardingFaults(s ctl.Status) (causes []string) {
	for _, f := range s.Findings {
		switch f.Check {
		case "policy-missing":
			causes = append(causes, failsClosed)
		case "not-forwarding", "leak-blocked", "flow-offload":
			causes = append(causes, f.Cause)
		case "lan-silent", "exit-source": // no LAN host answers, or no connection through this exit gets a reply
			if !f.Note { // a note is only a suspicion, which unknowns reports
				causes = append(causes, f.Cause)
			}
		case "exit": // counts only for the exit that this gateway uses, not for an exit that it offers to others
			warnsOfOwnExit := s.Self.ExitNode != "" && !f.Note
			if s.Self.ExitProblem != "" || warnsOfOwnExit {
				causes = append(causes, f.Cause)
			}
		}
	}
	causes = append(causes, lossOfAllLANs(s)...)
	atExit, _ := findingsOfExit(s) // unknowns reports findings that are not known
	for _, f := range atExit {
		if f.Check == "exit-source" && !f.Note {
			causes = append(causes, fmt.Sprintf("exit gateway %s says: %s", s.Self.ExitGateway, f.Cause))
		}
	}
	if cause := withoutTunnels(s); cause != "" {
		causes = append(causes, cause)
	}
	return causes
}

// lossOfAllLANs returns a cause if every network that this gateway announces has lost its link. The cause is the warning
// about the last of these networks. Single addresses do not count as networks. The warning of the check "lan" begins
// with the prefix that it concerns.
func lossOfAllLANs(s ctl.Status) (causes []string) {
	for _, r := range s.Routes {
		if !r.Local || r.Prefix.IsSingleIP() {
			continue
		}
		at := slices.IndexFunc(s.Findings, func(f core.Finding) bool {
			return f.Check == "lan" && !f.Note && strings.HasPrefix(f.Cause, r.Prefix.String()+" ")
		})
		if at < 0 { // this network has its link, so the gateway still serves a LAN
			return nil
		}
		causes = []string{s.Findings[at].Cause}
	}
	return causes
}

// exitGateway returns the peer through which this site's internet traffic leaves. used is false if there is no such peer.
func exitGateway(s ctl.Status) (_ core.PeerStatus, used bool) {
	for _, p := range s.Peers {
		if p.Gateway == s.Self.ExitGateway && p.Site == s.Self.ExitNode && s.Self.ExitGateway != "" {
			return p, true
		}
	}
	return core.PeerStatus{}, false
}

// findingsOfExit returns the findings of the exit gateway in use. known is false if that gateway announces warnings,
// and the status lacks their details.
func findingsOfExit(s ctl.Status) (_ []core.Finding, known bool) {
	exit, used := exitGateway(s)
	if !used || !exit.HasWarnings {
		return nil, true
	}
	for _, g := range s.PeerFindings {
		if g.Gateway == exit.Gateway && g.Site == exit.Site {
			return g.Findings, g.Unknown == ""
		}
	}
	return nil, false
}

// withoutTunnels says why no tunnel leads to another site, or returns "" if a tunnel does or none is expected.
func withoutTunnels(s ctl.Status) string {
	isUp := func(p core.PeerStatus) bool { return p.State == core.PeerUp }
	ofOtherSites := filterPeers(s, func(p core.PeerStatus) bool { return !isOfOwnSite(s, p) })
	up, members := countPeers(s)
	// isolated: no peer at all is up. siteIsolated: another site should be up, and at most this site's gateways are up.
	isolated := up == 0 && members > 0
	siteIsolated := slices.ContainsFunc(ofOtherSites, isExpected) && !slices.ContainsFunc(ofOtherSites, isUp)
	if !isolated && !siteIsolated {
		return ""
	}
	// A peer that answers probes without a working tunnel gives the most specific cause.
	for _, p := range s.Peers {
		if p.Blocked || p.OneWay {
			return fmt.Sprintf("no tunnel to another site works; gateway %s: %s", p.Gateway, p.Trouble(s.Time))
		}
	}
	cause := "no gateway of another site answers"
	if isolated {
		cause = "no other gateway answers"
	}
	if f, found := doctor.Isolation(s); found {
		cause += "; " + f.Cause
	}
	return cause
}

// unknowns returns the open questions about this gateway's health. They are printed, and do not fail the check.
func unknowns(s ctl.Status) (unknown []string) {
	untested := filterPeers(s, func(p core.PeerStatus) bool { return p.State == core.PeerUp && p.TxBytes > 0 && p.RxBytes == 0 })
	if len(untested) > 0 {
		unknown = append(unknown, "no WireGuard packet has arrived yet from "+abbreviate(gatewayNames(untested)))
	}
	// An idle tunnel counts as up until a packet fails. The fault of a blocked tunnel may therefore affect the idle tunnels too.
	if blocked := filterPeers(s, func(p core.PeerStatus) bool { return p.Blocked }); len(blocked) > 0 && withoutTunnels(s) == "" {
		unknown = append(unknown, "whether the fault that blocks the tunnel to "+abbreviate(gatewayNames(blocked))+" is at this site, and also blocks the idle tunnels")
	}
	for _, f := range s.Findings {
		isUnacknowledgedNote := f.Note && f.Fix != "" // an acknowledged finding has no fix
		if isUnacknowledgedNote && (f.Check == "lan-silent" || f.Check == "exit-source") {
			unknown = append(unknown, f.Cause)
		}
	}
	if _, known := findingsOfExit(s); !known {
		unknown = append(unknown, "exit gateway "+s.Self.ExitGateway+" has warnings, which meshd status shows")
	}
	return unknown
}

// activeGateway returns the gateway to which other sites send a local prefix, or "" if this
// gateway does not announce it.
func activeGateway(s ctl.Status, prefix netip.Prefix) string {
	for _, r := range s.Routes {
		if r.Local && r.Prefix == prefix {
			return r.Carrier
		}
	}
	return ""
}
