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
// need conntrack, which costs a router a lot and can overflow; so they are added only where conntrack
// is already on.

// translation says how others translate addresses.
type translation struct {
	any         bool           // a foreign rule does NAT
	intoOverlay bool           // a rule that names the overlay interface translates sources
	masqueraded []netip.Prefix // guests that get the address of the overlay interface
}

func (f *Firewall) translation(c *nftables.Conn, chains []*nftables.Chain) translation {
	var t translation
	var all []natChain
	rs := newRuleset(c, chains)
	for _, ch := range chains {
		if ch.Type != nftables.ChainTypeNAT || ch.Table.Name == f.table {
			continue
		}
		t.any = true
		t.intoOverlay = t.intoOverlay || rs.translatesInto(ch, f.link)
		all = append(all, natChain{rs, ch})
	}
	for _, l := range []legacy{legacy4, legacy6} {
		if !slices.Contains(legacyTables(l), legacyPostrouting.table) {
			continue
		}
		t.any = true
		if rs, base, err := l.read(legacyPostrouting); err == nil {
			t.intoOverlay = t.intoOverlay || rs.translatesInto(base, f.link)
			all = append(all, natChain{rs, base})
		}
	}
	if f.desired != nil && f.desired.Source.IsValid() {
		t.masqueraded = masqueraded(all, *f.desired, f.link)
	}
	return t
}

// translatesInto reports whether a rule that names the interface translates the
// sources of what leaves by it. That is on purpose, and not one of the rules that
// were meant for the internet.
func (rs *ruleset) translatesInto(base *nftables.Chain, link string) bool {
	if base.Hooknum == nil || *base.Hooknum != *nftables.ChainHookPostrouting {
		return false
	}
	return slices.ContainsFunc(packetsFor(base.Table.Family, link), func(p packet) bool {
		w := &walk{rs: rs, p: p, left: ruleLimit}
		return p.out == link && w.translates(base, false, depthLimit)
	})
}

func (w *walk) translates(c *nftables.Chain, named bool, depth int) bool {
	for _, r := range w.rs.rulesOf(c) {
		if w.left--; w.left < 0 || depth == 0 {
			return false
		}
		m := &matcher{walk: w, table: c.Table, regs: make(map[uint32]value)}
		if m.rule(r) == no {
			continue
		}
		named := named || m.named
		if named && slices.ContainsFunc(r.Exprs, translatesSource) {
			return true
		}
		v, _ := verdictOf(r)
		if m.verdict != nil {
			v = *m.verdict
		}
		if next := w.rs.chains[keyOf(c.Table, v.Chain)]; next != nil && w.translates(next, named, depth-1) {
			return true
		}
	}
	return false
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
	if !others.any || f.noNAT {
		return c
	}
	if !others.intoOverlay {
		for _, p := range d.Prefixes {
			c.rules = append(c.rules, keepSource(f.link, p))
		}
	}
	for _, p := range d.masqueraded {
		c.rules = append(c.rules, slices.Concat(matchLink(expr.MetaKeyOIFNAME, f.link), matchAddress(p, source), []expr.Any{
			&expr.Immediate{Register: 1, Data: d.Source.AsSlice()},
			&expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1},
		}))
	}
	return c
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
	rules := [][]expr.Any{slices.Concat([]expr.Any{
		&expr.Ct{Register: 1, Key: expr.CtKeyDIRECTION},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{ctReply}},
	}, matchStatus(ctSourceNAT, true), []expr.Any{pass})}
	prefixes := d.Prefixes
	if d.Address.IsValid() {
		prefixes = append(slices.Clone(prefixes), netip.PrefixFrom(d.Address, d.Address.BitLen()))
	}
	for _, p := range prefixes {
		// The direction is the original one: the zero value.
		rules = append(rules, slices.Concat(matchFamily(familyOf(p)),
			[]expr.Any{&expr.Ct{Register: 1, Key: expr.CtKeyDST}}, matchPrefix(p), []expr.Any{pass}))
	}
	return rules
}
