package fw

import (
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// Diagnose returns the foreign chains that drop the packets which are forwarded between the overlay interface, or
// an attached interface, and all LAN interfaces. Our own table cannot override such a drop, so each finding has the
// command with which the operator can open the chain.
//
// Diagnose reads the rules and evaluates them for a new TCP connection in each direction; it changes nothing.
// A rule that cannot be evaluated, such as a match on particular addresses, makes a finding uncertain.
// The interfaces need not exist. Diagnose returns the same errors as Open, except ErrForeignTable, together with the
// findings so far.
func Diagnose(link string, attached, lans []string) (found []Finding, err error) {
	for _, tunnel := range append([]string{link}, attached...) {
		more, e := diagnoseLink(link, tunnel, lans)
		found = append(found, more...)
		err = errors.Join(err, e)
	}
	return found, err
}

// diagnoseLink is Diagnose for one interface, link. overlay is the overlay interface, whose name identifies our own tables.
func diagnoseLink(overlay, link string, lans []string) ([]Finding, error) {
	if err := checkLink(link); err != nil {
		return nil, fmt.Errorf("firewall: %w", err)
	}
	var found []Finding
	for _, l := range []legacy{legacy4, legacy6} {
		if f, ok := diagnoseLegacy(l, link, lans); ok {
			found = append(found, f)
		}
	}
	more, err := diagnoseChains(overlay, func(rs *ruleset, base *nftables.Chain) (Finding, bool) {
		if !isAtHook(base, nftables.ChainHookForward) {
			return Finding{}, false
		}
		return diagnoseChain(rs, base, link, lans)
	})
	found = append(found, more...)
	if err != nil && !errors.Is(err, errors.ErrUnsupported) { // without nftables there are no nftables rules
		return found, fmt.Errorf("firewall: %w", err)
	}
	return found, nil
}

// chainCheck returns the finding for a chain, if there is any.
type chainCheck func(*ruleset, *nftables.Chain) (Finding, bool)

// diagnoseChains runs a check on all foreign chains of nftables.
// The check assumes that rules which cannot be read may accept any packet (unreadableRule).
func diagnoseChains(link string, check chainCheck) (found []Finding, err error) {
	err = inspectRuleset(func(rs *ruleset, chains []*nftables.Chain) {
		found = nil
		for _, base := range chains {
			if isOurs(base.Table.Name, link) {
				continue
			}
			if f, ok := check(rs, base); ok {
				found = append(found, f)
			}
		}
	})
	if err != nil {
		return nil, err
	}
	return found, nil
}

// diagnoseLegacy checks the rules of iptables-legacy. A table that is loaded but cannot be read gives an uncertain
// finding.
func diagnoseLegacy(l legacy, link string, lans []string) (Finding, bool) {
	if !slices.Contains(legacyTables(l), "filter") {
		return Finding{}, false
	}
	rs, base, err := l.read(legacyForward)
	if err != nil {
		return Finding{
			Family: l.command, Table: "filter", Chain: "FORWARD",
			Why: fmt.Sprintf("rules of the old iptables interface may drop packets forwarded from and to %s, and cannot be read: %v", link, err),
			Fix: insertCommands(l.command, "FORWARD", link, true, true),
		}, true
	}
	f, ok := diagnoseChain(rs, base, link, lans)
	f.Family = l.command
	return f, ok
}

// isAtHook reports whether a chain sees the IP packets at a hook.
func isAtHook(c *nftables.Chain, hook *nftables.ChainHook) bool {
	switch c.Table.Family {
	case nftables.TableFamilyIPv4, nftables.TableFamilyIPv6, nftables.TableFamilyINet:
		return c.Hooknum != nil && *c.Hooknum == *hook
	}
	return false
}

// diagnoseChain evaluates a chain for both directions and for each address family that the chain sees. It returns false
// if the chain drops none of these packets.
func diagnoseChain(rs *ruleset, base *nftables.Chain, link string, lans []string) (Finding, bool) {
	f := Finding{Family: familyName(base.Table.Family), Table: base.Table.Name, Chain: base.Name}
	var in, out bool // the chain drops the packets from link, and the packets to link
	var why string
	for _, p := range packetsFor(base.Table.Family, link) {
		o := rs.evaluateForLANs(base, p, lans)
		if !o.drop {
			continue
		}
		in = in || p.in == link
		out = out || p.out == link
		if !o.mayAccept {
			f.Certain4 = f.Certain4 || p.family == unix.NFPROTO_IPV4
			f.Certain6 = f.Certain6 || p.family == unix.NFPROTO_IPV6
		}
		f.Certain = f.Certain4 || f.Certain6
		if why == "" {
			why = o.why
		}
	}
	if !in && !out {
		return Finding{}, false
	}
	f.Why = fmt.Sprintf("%s drops packets forwarded %s", why, direction(in, out, link))
	if !f.Certain {
		f.Why += ", unless one of its rules about particular packets accepts them"
	}
	f.Fix = fixCommand(rs, base, link, in, out)
	return f, true
}

// evaluateForLANs evaluates a chain for a packet p that names only its tunnel. Each LAN in turn is the interface at the
// other side. The result is a drop only if the chain drops the packet for all LANs.
func (rs *ruleset) evaluateForLANs(base *nftables.Chain, p packet, lans []string) (all outcome) {
	if len(lans) == 0 {
		return rs.evaluate(base, p)
	}
	for _, lan := range lans {
		q := p
		if p.in == "" {
			q.in = lan
			q.inIndex = indexOf(lan)
		} else {
			q.out = lan
			q.outIndex = indexOf(lan)
		}
		o := rs.evaluate(base, q)
		if !o.drop {
			return o
		}
		all = outcome{drop: true, mayAccept: all.mayAccept || o.mayAccept, why: o.why}
	}
	return all
}

// indexOf returns the index of an interface, or 0 if the interface does not exist.
func indexOf(link string) uint32 {
	i, err := net.InterfaceByName(link)
	if err != nil {
		return 0
	}
	return uint32(i.Index)
}

func direction(in, out bool, link string) string {
	switch {
	case in && out:
		return "from and to " + link
	case in:
		return "from " + link
	}
	return "to " + link
}

func familyName(f nftables.TableFamily) string {
	switch f {
	case nftables.TableFamilyIPv4:
		return "ip"
	case nftables.TableFamilyIPv6:
		return "ip6"
	case nftables.TableFamilyINet:
		return "inet"
	case nftables.TableFamilyNetdev:
		return "netdev"
	case nftables.TableFamilyBridge:
		return "bridge"
	}
	return fmt.Sprint(byte(f))
}

// packetsFor returns a packet from link and a packet to link, for each address family that a table of the family sees.
func packetsFor(family nftables.TableFamily, link string) []packet {
	families := []byte{unix.NFPROTO_IPV4, unix.NFPROTO_IPV6}
	switch family {
	case nftables.TableFamilyIPv4:
		families = families[:1]
	case nftables.TableFamilyIPv6:
		families = families[1:]
	}
	index := indexOf(link)
	var all []packet
	for _, family := range families {
		all = append(all,
			packet{family: family, in: link, inIndex: index},
			packet{family: family, out: link, outIndex: index})
	}
	return all
}
