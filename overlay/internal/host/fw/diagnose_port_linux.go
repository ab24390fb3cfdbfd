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
		input := legacyHook{"filter", "INPUT", nftables.ChainHookInput}
		output := legacyHook{"filter", "OUTPUT", nftables.ChainHookOutput}
		for _, hook := range []legacyHook{input, output} {
			rs, base, err := l.read(hook)
			if err != nil {
				continue // Diagnose reports a table that cannot be read
			}
			out := *hook.hook == *nftables.ChainHookOutput
			if f, ok := diagnosePort(rs, base, out, port, uplinks); ok {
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
	if errors.Is(err, errors.ErrUnsupported) { // without nftables there are no nftables rules
		err = nil
	}
	return append(found, more...), err
}

// diagnosePort evaluates one base chain, of the output hook if out is set, or else of the input hook. The finding names
// the first uplink on which the chain certainly drops the port's packets. With port.Any, there is a finding only if the
// chain does so on every uplink.
func diagnosePort(rs *ruleset, base *nftables.Chain, out bool, port Port, uplinks []Uplink) (f Finding, found bool) {
	for _, u := range uplinks {
		if port.From.IsValid() && port.From.Is4() != u.Addr.Is4() {
			continue // the sender cannot reach an address of the other family
		}
		p := packet{family: familyOf(cidr.Host(u.Addr)), udpPort: port.Number}
		protocol := "UDP"
		if port.TCP {
			p.udpPort = 0
			p.tcpPort = port.Number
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
		if !(foreignChain{rs, base}).sees(p) { // the chain is for the other address family
			continue
		}
		if out && !port.Sends { // the port sends only replies
			continue
		}
		o := rs.evaluate(base, p)
		certainDrop := o.drop && !o.mayAccept
		switch {
		case certainDrop && !found:
			found = true
			f = Finding{
				Family: familyName(base.Table.Family), Table: base.Table.Name, Chain: base.Name, Certain: true,
				Why: o.why + " drops packets " + what, Fix: openPortCommand(rs, base, out, strings.ToLower(protocol), port.Number),
			}
		case !certainDrop && port.Any: // the port may be open on this uplink, and one uplink is enough
			return Finding{}, false
		}
	}
	if port.Any { // only the operator can decide on which interface to open the port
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
