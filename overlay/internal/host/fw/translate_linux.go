package fw

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Other programs do NAT on this host: container engines, and hand-written rules. Our rules about it
// are added only then.

// translation says how others translate addresses.
type translation struct {
	any      bool // a foreign rule does NAT
	outbound outbound
}

func (f *Firewall) translation(c *nftables.Conn, chains []*nftables.Chain) translation {
	var t translation
	var rules foreignRules
	rs := newRuleset(c, chains)
	for _, ch := range chains {
		switch {
		case isOurs(ch.Table.Name, f.link):
		case ch.Type == nftables.ChainTypeNAT:
			if t.any = true; isAt(ch, nftables.ChainHookPostrouting) {
				rules.sourceNAT = append(rules.sourceNAT, foreignChain{rs, ch})
			}
		case isAt(ch, nftables.ChainHookForward):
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
		t.any = t.any || slices.Contains(tables, legacyPostrouting.table)
		rules.sourceNAT, rules.forward = append(rules.sourceNAT, read(legacyPostrouting)...), append(rules.forward, read(legacyForward)...)
	}
	if f.desired != nil {
		t.outbound = rules.outbound(f.link, *f.desired, f.others.outbound.blocked)
	}
	return t
}

func translatesSource(e expr.Any) bool {
	switch e := e.(type) {
	case *expr.Masq:
		return true
	case *expr.NAT:
		return e.Type == expr.NATTypeSourceNAT
	case *expr.Target:
		return slices.Contains([]string{"MASQUERADE", "SNAT", "NETMAP"}, e.Name)
	}
	return false
}

// beforeSourceNAT is before NF_IP_PRI_NAT_SRC (netfilter_ipv4.h), where iptables and other programs do
// SNAT, and leaves room for chains that must come earlier still.
const beforeSourceNAT = 90

// sources is the chain that translates what goes into the overlay, before others do:
// the first chain that translates decides (nf_nat_inet_fn in net/netfilter/nf_nat_core.c,
// which runs the rules of iptables and of nftables in the order of their priority).
func (f *Firewall) sources(d Desired, others translation) chainRules {
	priority := nftables.ChainPriority(beforeSourceNAT)
	c := chainRules{chain: &nftables.Chain{
		Name: "source", Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookPostrouting, Priority: &priority,
	}}
	if !d.needsNAT(others) || d.missing.has(featureNAT) {
		return c
	}
	for _, p := range d.Prefixes {
		if !slices.ContainsFunc(d.outbound.chosen, func(s selector) bool { return s.namesOverlay && s.from.Overlaps(p) }) {
			c.rules = append(c.rules, keepSource(f.link, p))
		}
	}
	translate := func(link string, subnets []netip.Prefix) {
		for _, p := range subnets {
			c.rules = append(c.rules, slices.Concat(matchLink(expr.MetaKeyOIFNAME, link), matchAddress(p, source), []expr.Any{
				&expr.Immediate{Register: 1, Data: d.Source.AsSlice()},
				&expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1},
			}))
		}
	}
	translate(f.link, slices.Concat(d.Own, d.outbound.masqueraded))
	for _, a := range d.Attached {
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

func (d Desired) needsNAT(others translation) bool { return others.any || len(d.Own) > 0 }

// icmpErrorChains give this host's ICMP errors a source that other sites accept, so that path MTU discovery works.
// An error gets no reply, so the rules need no conntrack.
func icmpErrorChains(link string, from netip.Addr) []chainRules {
	if !from.Is4() {
		return nil
	}
	const unreachable, timeExceeded, headerChecksum = 3, 11, 10 // RFC 792 and RFC 791
	c := chainRules{chain: baseChain("icmp-errors", nftables.ChainHookOutput, afterFilters)}
	for _, icmpType := range []byte{unreachable, timeExceeded} {
		c.rules = append(c.rules, slices.Concat(matchLink(expr.MetaKeyOIFNAME, link), matchFamily(unix.NFPROTO_IPV4), []expr.Any{
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{unix.IPPROTO_ICMP}},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Len: 1},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{icmpType}},
			&expr.Immediate{Register: 1, Data: from.AsSlice()},
			&expr.Payload{
				OperationType: expr.PayloadWrite, SourceRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: source.offset4, Len: 4,
				CsumType: expr.CsumTypeInet, CsumOffset: headerChecksum,
			},
		}))
	}
	return []chainRules{c}
}

// keepSource translates the sources of what this site sends into the overlay to
// themselves, so that a rule which masquerades whatever the LAN sends does not hide
// its hosts from other sites. What this host redirected into the overlay is left to
// others: its answers have to come back here.
func keepSource(link string, p netip.Prefix) []expr.Any {
	family := familyOf(p)
	return slices.Concat(matchLink(expr.MetaKeyOIFNAME, link), matchAddress(p, source), matchStatus(ctDestinationNAT, false), []expr.Any{
		loadAddress(family, source),
		&expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(family), RegAddrMin: 1},
	})
}

// ctReply is IP_CT_DIR_REPLY of nf_conntrack_tuple_common.h, the others are
// IPS_SRC_NAT and IPS_DST_NAT of nf_conntrack_common.h.
const (
	ctReply          = 1
	ctSourceNAT      = 1 << 4
	ctDestinationNAT = 1 << 5
)

// matchReply matches the packets that answer a connection, also with an ICMP error.
func matchReply() []expr.Any {
	return []expr.Any{&expr.Ct{Register: 1, Key: expr.CtKeyDIRECTION}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{ctReply}}}
}

// matchStatus matches connections that have, or do not have, a bit of their
// status.
func matchStatus(bit uint32, set bool) []expr.Any {
	mask, want := binary.NativeEndian.AppendUint32(nil, bit), make([]byte, 4)
	if set {
		want = mask
	}
	return []expr.Any{
		&expr.Ct{Register: 1, Key: expr.CtKeySTATUS},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: mask, Xor: make([]byte, 4)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: want},
	}
}

// cameTo are rules that return for packets which had an allowed destination
// when they came, before this host translated it: for published ports of
// containers, and for answers to what this host masqueraded.
func cameTo(d Desired) [][]expr.Any {
	pass := &expr.Verdict{Kind: expr.VerdictReturn}
	rules := [][]expr.Any{slices.Concat(matchReply(), matchStatus(ctSourceNAT, true), []expr.Any{pass})}
	prefixes := slices.Clone(d.Prefixes)
	for _, e := range d.Map {
		prefixes = append(prefixes, e.Mesh)
	}
	if d.Address.IsValid() {
		prefixes = append(prefixes, netip.PrefixFrom(d.Address, d.Address.BitLen()))
	}
	for _, p := range prefixes {
		// The direction is the original one: the zero value.
		rules = append(rules, slices.Concat(matchFamily(familyOf(p)),
			[]expr.Any{&expr.Ct{Register: 1, Key: expr.CtKeyDST}}, matchPrefix(p), []expr.Any{pass}))
	}
	return rules
}
