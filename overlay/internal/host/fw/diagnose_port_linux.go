package fw

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/google/nftables"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// DiagnosePort returns the foreign chains that drop the first packet for a port on some interfaces. Unlike
// Diagnose, it returns only certain findings: it leaves out a chain with a rule that may accept the packet, such as
// a match on source addresses.
func DiagnosePort(link string, port Port, uplinks []Uplink) ([]Finding, error) {
	var found []Finding
	for _, l := range []legacy{legacy4, legacy6} {
		if !slices.Contains(legacyTables(l), "filter") {
			continue
		}
		for _, hook := range []legacyHook{{"filter", "INPUT", nftables.ChainHookInput}, {"filter", "OUTPUT", nftables.ChainHookOutput}} {
			rs, base, err := l.read(hook)
			if err != nil {
				continue // Diagnose reports a table that cannot be read
			}
			if f, ok := diagnosePort(rs, base, *hook.hook == *nftables.ChainHookOutput, port, uplinks); ok {
				f.Family = l.command
				found = append(found, f)
			}
		}
	}
	more, err := diagnoseChains(link, func(rs *ruleset, base *nftables.Chain) (Finding, bool) {
		out := isAtHook(base, nftables.ChainHookOutput)
		if !out && !isAtHook(base, nftables.ChainHookInput) {
			return Finding{}, false
		}
		return diagnosePort(rs, base, out, port, uplinks)
	})
	if errors.Is(err, errors.ErrUnsupported) {
		err = nil
	}
	return append(found, more...), err
}

func diagnosePort(rs *ruleset, base *nftables.Chain, out bool, port Port, uplinks []Uplink) (f Finding, found bool) {
	for _, u := range uplinks {
		if port.From.IsValid() && port.From.Is4() != u.Addr.Is4() {
			continue
		}
		p := packet{family: familyOf(cidr.Host(u.Addr)), udp: port.Number}
		protocol := "UDP"
		if port.TCP {
			p.udp = 0
			p.tcp = port.Number
			protocol = "TCP"
		}
		what := fmt.Sprintf("%s port %d on %s", protocol, port.Number, u.Name)
		if out {
			p.out = u.Name
			p.outIndex = uint32(u.Index)
			p.from = u.Addr
			what = "from " + what
		} else {
			p.in = u.Name
			p.inIndex = uint32(u.Index)
			p.from = port.From
			p.to = u.Addr
			what = "to " + what
		}
		if !(foreignChain{rs, base}).sees(p) || out && !port.Sends {
			continue
		}
		switch o := rs.evaluate(base, p); {
		case o.drop && !o.mayAccept && !found:
			found = true
			f = Finding{
				Family: familyName(base.Table.Family), Table: base.Table.Name, Chain: base.Name, Certain: true,
				Why: o.why + " drops packets " + what, Fix: openPortCommand(rs, base, out, strings.ToLower(protocol), port.Number),
			}
		case (!o.drop || o.mayAccept) && port.Any:
			return Finding{}, false
		}
	}
	if port.Any { // the operator decides on which interface
		f.Fix = ""
	}
	return f, found
}

// openPortCommand returns the command that lets the port's packets pass, for the tool that manages the chain.
func openPortCommand(rs *ruleset, base *nftables.Chain, out bool, protocol string, port uint16) string {
	number := strconv.Itoa(int(port))
	match := "dport"
	if out {
		match = "sport"
	}
	iptables := rs.iptables(base)
	isFilter := iptables != "" && base.Table.Name == "filter" && (base.Name == "INPUT" || base.Name == "OUTPUT")
	ufw := isFilter && (rs.hasChain(base, "ufw-user-input") || rs.hasChain(base, "ufw6-user-input"))
	switch {
	case base.Table.Name == "firewalld" && !out:
		return "firewall-cmd --permanent --add-port=" + number + "/" + protocol + " && firewall-cmd --reload"
	case ufw && out:
		return "ufw prepend allow out proto udp from any port " + number
	case ufw:
		return "ufw prepend allow " + number + "/" + protocol
	case isFilter:
		return finding.Command(iptables, "-I", base.Name, "-p", protocol, "--"+match, number, "-j", "ACCEPT")
	}
	return insertRule(base, protocol+" "+match+" "+number)
}
