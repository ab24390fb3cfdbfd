package fw

import (
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/finding"
)

// DiagnosePort returns the firewall chains of others that drop the first UDP packet between a peer and the gateway's
// port on one of its uplinks, in either direction. Unlike Diagnose it returns only what is certain: a chain with a rule
// that may accept the packet, such as one about source addresses, is left out.
func DiagnosePort(link string, port uint16, uplinks []Uplink) ([]Finding, error) {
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
		out := isAt(base, nftables.ChainHookOutput)
		if !out && !isAt(base, nftables.ChainHookInput) {
			return Finding{}, false
		}
		return diagnosePort(rs, base, out, port, uplinks)
	})
	if errors.Is(err, errors.ErrUnsupported) {
		err = nil
	}
	return append(found, more...), err
}

func diagnosePort(rs *ruleset, base *nftables.Chain, out bool, port uint16, uplinks []Uplink) (Finding, bool) {
	for _, u := range uplinks {
		p, family := packet{family: unix.NFPROTO_IPV4, udp: port}, nftables.TableFamilyIPv4
		if u.Addr.Is6() {
			p.family, family = unix.NFPROTO_IPV6, nftables.TableFamilyIPv6
		}
		what := fmt.Sprintf("to UDP port %d on %s", port, u.Name)
		if out {
			p.out, p.outIndex, p.from = u.Name, uint32(u.Index), u.Addr
			what = fmt.Sprintf("from UDP port %d on %s", port, u.Name)
		} else {
			p.in, p.inIndex, p.to = u.Name, uint32(u.Index), u.Addr
		}
		if base.Table.Family != family && base.Table.Family != nftables.TableFamilyINet {
			continue
		}
		if o := rs.follow(base, p); o.drop && !o.maybe {
			return Finding{
				Family: familyName(base.Table.Family), Table: base.Table.Name, Chain: base.Name, Certain: true,
				Why: o.why + " drops packets " + what, Fix: openPortCommand(rs, base, out, port),
			}, true
		}
	}
	return Finding{}, false
}

// openPortCommand returns the command that lets the port's packets pass, for the tool that manages the chain.
func openPortCommand(rs *ruleset, base *nftables.Chain, out bool, port uint16) string {
	number, match := strconv.Itoa(int(port)), "dport"
	if out {
		match = "sport"
	}
	iptables := rs.iptables(base)
	isFilter := iptables != "" && base.Table.Name == "filter" && (base.Name == "INPUT" || base.Name == "OUTPUT")
	ufw := isFilter && (rs.has(base, "ufw-user-input") || rs.has(base, "ufw6-user-input"))
	switch {
	case base.Table.Name == "firewalld" && !out:
		return "firewall-cmd --permanent --add-port=" + number + "/udp && firewall-cmd --reload"
	case ufw && out:
		return "ufw prepend allow out proto udp from any port " + number
	case ufw:
		return "ufw prepend allow " + number + "/udp"
	case isFilter:
		return finding.Command(iptables, "-I", base.Name, "-p", "udp", "--"+match, number, "-j", "ACCEPT")
	}
	return insertRule(base, "udp "+match+" "+number)
}
