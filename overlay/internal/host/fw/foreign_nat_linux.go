package fw

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Container engines and operators may add NAT rules on this host. This file reads those rules, and builds the rules that
// our table needs next to them: sourceChain chooses the source address of packets for the overlay before a foreign rule
// does, and allowOriginalDestinations passes the packets whose destination a foreign rule has translated.
// A host without foreign NAT gets none of these rules, unless Desired.Own needs SNAT.

// foreignNAT is what our table needs to know about the rules of other programs, mainly about their NAT rules.
// Every Apply and Repair derives it again from the ruleset, because those programs may change their rules at any time.
type foreignNAT struct {
	// present says that another program has a NAT chain in nftables, or has loaded the nat table of iptables-legacy.
	present bool
	// outbound says which unannounced sources may enter the overlay, and which sources a foreign rule masquerades.
	outbound outbound
	// reflected are the port forwards of an exit's public addresses, which our table repeats for packets from the tunnels
	// (NAT reflection).
	reflected []portForward
	// hasFlowtable says that another program may offload flows.
	hasFlowtable bool
	// hasFixedSNAT says that a foreign rule may translate sources otherwise than by masquerading.
	hasFixedSNAT bool
}

// readForeignNAT reads the foreign rules and evaluates them for f.desired. chains are all nftables chains of the host.
// Before the first Apply there is no desired state, and the result lacks the fields outbound and reflected.
func (f *Firewall) readForeignNAT(rs *ruleset, chains []*nftables.Chain) foreignNAT {
	rules, hasNAT := f.readForeignRules(rs, chains)
	nat := foreignNAT{present: hasNAT, hasFlowtable: len(rules.forward) > 0 && f.anyFlowtable()}
	nat.hasFixedSNAT = slices.ContainsFunc(rules.sourceNAT, foreignChain.hasFixedSNAT)
	if f.desired != nil {
		nat.outbound = rules.outbound(f.link, *f.desired, f.foreignNAT.outbound.blocked)
		nat.reflected = rules.uplinkForwards(*f.desired)
	}
	return nat
}

// MayKeepSource reports whether a connection may keep a translated source address after its route has moved to another
// interface. That needs SNAT to a fixed address or a flowtable, at any time since Open. The kernel itself deletes a masqueraded
// entry, and drops the packet that has shown the change (nf_nat_oif_changed in include/net/netfilter/nf_nat.h).
func (f *Firewall) MayKeepSource() bool {
	f.lock()
	defer f.unlock()
	return f.mayKeepSource
}

// readForeignRules groups the base chains of other programs by their hook. It takes the nftables chains from the argument
// chains, and then adds the chains of iptables-legacy. hasNAT is the value for foreignNAT.present.
// The rules of an nftables chain are read through rs only when an evaluation reaches that chain.
func (f *Firewall) readForeignRules(rs *ruleset, chains []*nftables.Chain) (rules foreignRules, hasNAT bool) {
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
		hasNAT = hasNAT || slices.Contains(tables, legacyPostrouting.table)
		rules.sourceNAT = append(rules.sourceNAT, l.readIfLoaded(legacyPostrouting, tables)...)
		rules.forward = append(rules.forward, l.readIfLoaded(legacyForward, tables)...)
		// Only NAT reflection (uplinkForwards) uses the DNAT chains and the filters, and only an exit with public addresses
		// (Policy.Public) does reflection. Each legacy chain costs a copy of its whole table, so other hosts skip these chains.
		if f.desired != nil && f.desired.Policy.Public != nil {
			rules.destinationNAT = append(rules.destinationNAT, l.readIfLoaded(legacyPrerouting, tables)...)
			rules.filters.addLegacy(l, tables)
		}
	}
	return rules, hasNAT
}

// readIfLoaded returns the base chain of iptables-legacy for a hook, or nothing if its table is not among the loaded tables.
//
// A chain that cannot be read counts as absent, because an error would keep Apply from installing the main table at all.
// Without the chain, our table still rejects unannounced sources by default, and reflects none of the chain's port
// forwards. But it does not see that the chain restricts containers, and admits them.
// The next Apply or Repair reads the chain again, and Diagnose reports an unreadable filter table.
func (l legacy) readIfLoaded(hook legacyHook, loaded []string) []foreignChain {
	if !slices.Contains(loaded, hook.table) {
		return nil
	}
	rs, base, err := l.read(hook)
	if err != nil {
		return nil
	}
	return []foreignChain{{rs, base}}
}

// beforeSourceNAT is before NF_IP_PRI_NAT_SRC (netfilter_ipv4.h), where iptables and other programs do
// SNAT, and leaves room for chains that must come earlier still.
const beforeSourceNAT = 90

// sourceChain returns the chain that does SNAT for packets into the overlay, before foreign chains do. The first
// chain that translates decides (nf_nat_inet_fn in net/netfilter/nf_nat_core.c, which runs the rules of iptables
// and of nftables in the order of their priority).
//
// Announced sources keep their address. This host's addresses in d.Own, and the other sources that a foreign rule would
// masquerade, get the address d.Source, which other sites accept from this gateway.
func (f *Firewall) sourceChain(d Desired, foreign foreignNAT) chainRules {
	priority := nftables.ChainPriority(beforeSourceNAT)
	c := chainRules{chain: &nftables.Chain{
		Name: "source", Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookPostrouting, Priority: &priority,
	}}
	if !d.needsNAT(foreign) || d.missing.has(featureNAT) {
		return c
	}
	for _, p := range d.Prefixes {
		// A foreign rule that names the overlay interface translates its sources on purpose.
		translatesOnPurpose := func(s selector) bool { return s.namesOverlay && s.from.Overlaps(p) }
		if !slices.ContainsFunc(d.outbound.selected, translatesOnPurpose) {
			c.rules = append(c.rules, keepSource(f.link, p))
		}
	}
	translateToSource := func(link string, subnets []netip.Prefix) {
		for _, p := range subnets {
			c.rules = append(c.rules, slices.Concat(matchOutput(link), matchAddress(p, source), []expr.Any{
				&expr.Immediate{Register: 1, Data: d.Source.AsSlice()},
				&expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1},
			}))
		}
	}
	translateToSource(f.link, slices.Concat(d.Own, d.outbound.masqueraded))
	for _, a := range d.meshAttached() {
		translateToSource(a.Link, d.containerSubnets())
	}
	return c
}

// containerSubnets returns the unannounced subnets of containers that a foreign rule masquerades. These containers reach
// attached peers with the address Source.
func (d Desired) containerSubnets() []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(d.outbound.masqueraded), func(p netip.Prefix) bool {
		announced := slices.ContainsFunc(d.Prefixes, p.Overlaps)
		return announced || !d.isOnContainerLink(p)
	})
}

// isOnContainerLink reports whether p is a subnet of an interface that leads to containers or virtual machines.
func (d Desired) isOnContainerLink(p netip.Prefix) bool {
	return slices.ContainsFunc(d.Networks, func(n Network) bool {
		return slices.Contains(n.Subnets, p) && slices.Contains(d.outbound.containers, n.Link)
	})
}

// needsNAT reports whether chain "source" is needed: to precede foreign SNAT, or to translate the addresses in Own.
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
