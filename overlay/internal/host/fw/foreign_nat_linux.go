package fw

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Container engines and operators may add NAT rules on this host. Our table has the rules of this file only where
// they are needed.

// foreignNAT describes the NAT rules of other programs.
type foreignNAT struct {
	present   bool // a foreign rule does NAT
	outbound  outbound
	reflected []portForward
	offloaded string // see Firewall.Offloaded
}

func (f *Firewall) readForeignNAT(c *nftables.Conn, chains []*nftables.Chain) foreignNAT {
	rules, hasNAT := f.readForeignRules(c, chains)
	t := foreignNAT{present: hasNAT}
	if f.desired != nil {
		t.outbound = rules.outbound(f.link, *f.desired, f.foreignNAT.outbound.blocked)
		t.reflected = rules.uplinkForwards(*f.desired)
		if f.desired.Policy.Denies() {
			t.offloaded = rules.offloadingChain(f.desired.tunnels(f.link))
		}
	}
	return t
}

func (f *Firewall) readForeignRules(c *nftables.Conn, chains []*nftables.Chain) (rules foreignRules, hasNAT bool) {
	rs := newRuleset(c, chains)
	for _, ch := range chains {
		if isOurs(ch.Table.Name, f.link) {
			continue
		}
		rules.filters.add(foreignChain{rs, ch})
		switch {
		case ch.Type == nftables.ChainTypeNAT:
			hasNAT = true
			if isAtHook(ch, nftables.ChainHookPrerouting) {
				rules.destinationNAT = append(rules.destinationNAT, foreignChain{rs, ch})
			}
			if isAtHook(ch, nftables.ChainHookPostrouting) {
				rules.sourceNAT = append(rules.sourceNAT, foreignChain{rs, ch})
			}
		case isAtHook(ch, nftables.ChainHookForward):
			rules.forward = append(rules.forward, foreignChain{rs, ch})
		}
	}
	for _, l := range []legacy{legacy4, legacy6} {
		tables := legacyTables(l)
		read := func(hook legacyHook) []foreignChain {
			if slices.Contains(tables, hook.table) {
				if rs, base, err := l.read(hook); err == nil {
					return []foreignChain{{rs, base}}
				}
			}
			return nil
		}
		hasNAT = hasNAT || slices.Contains(tables, legacyPostrouting.table)
		rules.sourceNAT = append(rules.sourceNAT, read(legacyPostrouting)...)
		rules.forward = append(rules.forward, read(legacyForward)...)
		if f.desired != nil && f.desired.Policy.Public != nil {
			rules.destinationNAT = append(rules.destinationNAT, read(legacyPrerouting)...)
			rules.filters.addLegacy(l, tables)
		}
	}
	return rules, hasNAT
}

// beforeSourceNAT is before NF_IP_PRI_NAT_SRC (netfilter_ipv4.h), where iptables and other programs do
// SNAT, and leaves room for chains that must come earlier still.
const beforeSourceNAT = 90

// sourceChain returns the chain that does SNAT for packets into the overlay, before foreign chains do. The first
// chain that translates decides (nf_nat_inet_fn in net/netfilter/nf_nat_core.c, which runs the rules of iptables
// and of nftables in the order of their priority).
func (f *Firewall) sourceChain(d Desired, foreign foreignNAT) chainRules {
	priority := nftables.ChainPriority(beforeSourceNAT)
	c := chainRules{chain: &nftables.Chain{
		Name: "source", Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookPostrouting, Priority: &priority,
	}}
	if !d.needsNAT(foreign) || d.missing.has(featureNAT) {
		return c
	}
	for _, p := range d.Prefixes {
		if !slices.ContainsFunc(d.outbound.selected, func(s selector) bool { return s.namesOverlay && s.from.Overlaps(p) }) {
			c.rules = append(c.rules, keepSource(f.link, p))
		}
	}
	translate := func(link string, subnets []netip.Prefix) {
		for _, p := range subnets {
			c.rules = append(c.rules, slices.Concat(matchOutput(link), matchAddress(p, source), []expr.Any{
				&expr.Immediate{Register: 1, Data: d.Source.AsSlice()},
				&expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1},
			}))
		}
	}
	translate(f.link, slices.Concat(d.Own, d.outbound.masqueraded))
	for _, a := range d.meshAttached() {
		translate(a.Link, d.containerSubnets())
	}
	return c
}

// containerSubnets returns the unannounced subnets of containers. They reach attached peers with the address Source.
func (d Desired) containerSubnets() []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(d.outbound.masqueraded), func(p netip.Prefix) bool {
		return slices.ContainsFunc(d.Prefixes, p.Overlaps) || !slices.ContainsFunc(d.Networks, func(n Network) bool {
			return slices.Contains(n.Subnets, p) && slices.Contains(d.outbound.containers, n.Link)
		})
	})
}

func (d Desired) needsNAT(foreign foreignNAT) bool { return foreign.present || len(d.Own) > 0 }

// keepSource translates the sources of this site's packets into the overlay to themselves, so that a rule which
// masquerades the whole LAN does not hide the hosts from other sites. Connections that DNAT has sent into the
// overlay are left to foreign rules, because their replies must return to this host.
func keepSource(link string, p netip.Prefix) []expr.Any {
	family := familyOf(p)
	return slices.Concat(matchOutput(link), matchAddress(p, source), matchStatus(ctDestinationNAT, false), []expr.Any{
		loadAddress(family, source),
		&expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(family), RegAddrMin: 1},
	})
}

// allowOriginalDestinations returns the rules that pass packets whose destination was allowed before NAT: packets
// for published ports of containers, and replies to masqueraded connections.
func allowOriginalDestinations(d Desired) [][]expr.Any {
	pass := &expr.Verdict{Kind: expr.VerdictReturn}
	rules := [][]expr.Any{slices.Concat(matchReply(), matchStatus(ctSourceNAT, true), []expr.Any{pass})}
	prefixes := slices.Concat(d.Prefixes, d.Policy.PublicAddresses())
	for _, e := range d.Map {
		prefixes = append(prefixes, e.Mesh)
	}
	if d.Address.IsValid() {
		prefixes = append(prefixes, netip.PrefixFrom(d.Address, d.Address.BitLen()))
	}
	for _, p := range prefixes {
		// The zero value of Direction is the original direction.
		rules = append(rules, slices.Concat(matchFamily(familyOf(p)),
			[]expr.Any{&expr.Ct{Register: 1, Key: expr.CtKeyDST}}, matchPrefix(p), []expr.Any{pass}))
	}
	return rules
}
