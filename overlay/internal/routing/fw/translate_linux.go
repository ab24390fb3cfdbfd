package fw

import (
	"encoding/binary"
	"net"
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
		t.outbound = rules.outbound(f.link, *f.desired)
	}
	return t
}

// chosenSources returns the parts of within that rules translate which name the packet's outgoing interface. Such a
// rule is there on purpose, unlike a rule that was meant for the internet.
func (w *walk) chosenSources(c *nftables.Chain, within netip.Prefix, named bool, depth int) (found []netip.Prefix) {
	for _, r := range w.rs.rulesOf(c) {
		if w.left--; w.left < 0 || depth == 0 {
			break
		}
		m := &matcher{walk: w, table: c.Table, regs: make(map[uint32]value)}
		if m.rule(r) == no {
			continue
		}
		named, within := named || m.named, narrowSource(r, within)
		if named && slices.ContainsFunc(r.Exprs, translatesSource) {
			found = append(found, within)
		}
		v, _ := verdictOf(r)
		if m.verdict != nil {
			v = *m.verdict
		}
		if next := w.rs.chains[keyOf(c.Table, v.Chain)]; next != nil {
			found = append(found, w.chosenSources(next, within, named, depth-1)...)
		}
	}
	return found
}

// narrowSource returns the source prefix that a rule matches, or within if the rule has no longer prefix. A rule loads
// the leading bytes of the address, may mask them, and compares them.
func narrowSource(r *nftables.Rule, within netip.Prefix) netip.Prefix {
	load, length := loadAddress(familyOf(within), source), 0
	for _, e := range r.Exprs {
		loaded := length
		length = 0
		switch e := e.(type) {
		case *expr.Payload:
			if e.Base == load.Base && e.Offset == load.Offset && e.Len <= load.Len {
				length = 8 * int(e.Len)
			}
		case *expr.Bitwise:
			ones, _ := net.IPMask(e.Mask).Size()
			length = min(loaded, ones)
		case *expr.Cmp:
			if e.Op == expr.CmpOpEq && loaded > within.Bits() {
				addr, _ := netip.AddrFromSlice(slices.Concat(e.Data, make([]byte, load.Len))[:load.Len])
				within = netip.PrefixFrom(addr, loaded).Masked()
			}
		}
	}
	return within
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
	for _, p := range d.Prefixes {
		if !slices.ContainsFunc(d.outbound.chosen, p.Overlaps) {
			c.rules = append(c.rules, keepSource(f.link, p))
		}
	}
	for _, p := range d.outbound.masqueraded {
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
