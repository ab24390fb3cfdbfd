package router

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// checkForeignRules warns of other firewalls that drop everything which this gateway forwards in one direction.
// The gateway forwards between the overlay and the interfaces in attached and lans.
func (f *firewall) checkForeignRules(attached, lans []string) {
	findings, err := fw.Diagnose(f.link, attached, lans)
	if err != nil {
		f.report.Log.Debug("cannot read foreign firewalls", "err", err)
		if len(findings) == 0 {
			return // keep the last warning
		}
	}
	f.blocked.Store(slices.ContainsFunc(findings, func(c fw.Finding) bool { return c.Certain4 || c.Certain6 }))
	f.report.Set(check.ForeignFirewall, chainFindings("a firewall of this host drops forwarded packets", false, findings)...)
}

// checkPort reports other firewalls that drop the gateway's UDP packets. The finding is only a note, because behind a stateful
// firewall a gateway still reaches all peers that accept its first packet.
func (f *firewall) checkPort(port uint16, uplinks []fw.Uplink) {
	findings, err := fw.DiagnosePort(f.link, fw.Port{Number: port, Sends: true}, uplinks)
	if err != nil {
		f.report.Log.Debug("cannot read foreign firewalls", "err", err)
		return
	}
	f.report.Set(check.UDPPortFiltered, chainFindings("a firewall of this host blocks the mesh's UDP port", true, findings)...)
}

// chainFindings returns a finding for each foreign chain that drops packets. With note, all findings are notes. A chain that
// does not certainly drop all packets may be a correct list of allowed flows, so its finding is a note without a command.
func chainFindings(heading string, note bool, chains []fw.Finding) (found []finding.Finding) {
	for _, c := range chains {
		f := finding.Finding{
			Note: note, Cause: fmt.Sprintf("%s: %s %s %s: %s", heading, c.Family, c.Table, c.Chain, c.Why),
			Fix: "accept these packets, also in the firewall's saved rules", Command: c.Fix,
		}
		if !c.Certain {
			f.Note = true
			f.Command = ""
			f.Fix = "none is needed if the firewall accepts the flows that are in use; " +
				"meshd doctor --from HOST --to HOST --port PORT tests a flow"
		}
		found = append(found, f)
	}
	return found
}

// checkPolicyRouting warns of routing rules that divert packets from the overlay.
func (f *firewall) checkPolicyRouting(lans []netip.Prefix) {
	diversions, err := hostnet.Diverted(f.link, lans, f.marks)
	if err != nil {
		f.report.Log.Debug("cannot read policy routing", "err", err)
		return
	}
	var found []finding.Finding
	for _, d := range diversions {
		found = append(found, finding.Finding{
			Cause: "policy routing of this host leads packets past the mesh: " + d.Cause(),
			Fix:   "give the main table's specific routes precedence, also where that rule is created at boot", Command: d.Fix,
		})
	}
	f.diverted.Store(len(found) > 0)
	f.report.Set(check.PolicyRouting, found...)
}

// marks returns the fwmark bits that rules of this host can set.
func (f *firewall) marks() uint32 {
	bits, err := fw.Marks(f.link)
	if err != nil {
		f.report.Log.Debug("cannot read packet marks", "err", err)
	}
	return bits
}
