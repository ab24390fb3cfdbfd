package fw

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// chainRules is a chain with its rules.
type chainRules struct {
	chain *nftables.Chain
	rules [][]expr.Any
}

// comments returns what the rules of the chains carry, in the order in which
// the kernel lists them.
func comments(d Desired, chains []chainRules) []string {
	of := 0
	for _, ch := range chains {
		of += len(ch.rules)
	}
	var all []string
	digest := d.digest()
	for n := range of {
		all = append(all, comment(digest, n+1, of))
	}
	return all
}

// chains turns the desired state into chains.
func (f *Firewall) chains(d Desired, others translation) []chainRules {
	all := f.forwarding(d, others)
	all = append(all, mapChains(f.link, d, others)...)
	all = slices.Concat(all, snatChains(f.link, d), exitCounterChains(f.link, d), exitClientChains(f.link, d.ExitClient), icmpErrorChains(f.link, d.ErrorSource), redirectChains(dnsPort, d.dns))
	if d.CountTransit {
		all = append(all, allTransitChains(f.link, d.Policy.Denies())...)
	}
	if d.Ports != (Ports{}) {
		all = append(all, joinPorts(d.Ports, d.Unjoined...)...)
	}
	if d.Policy.Denies() || !d.missing.has(featureConntrack) {
		all = append(all, aclChains(f.link, d, *nftables.ChainPriorityMangle, true)...)
	}
	return append(all, expiryChains(f.link, d.Expiries)...)
}

// baseChain is a filter that accepts what no rule drops.
func baseChain(name string, hook *nftables.ChainHook, priority nftables.ChainPriority) *nftables.Chain {
	return &nftables.Chain{Name: name, Type: nftables.ChainTypeFilter, Policy: new(nftables.ChainPolicyAccept), Hooknum: hook, Priority: &priority}
}

func jumpTo(chain string) []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: chain}}
}

func (f *Firewall) forwarding(d Desired, others translation) []chainRules {
	forward := chainRules{
		chain: baseChain("forward", nftables.ChainHookForward, *nftables.ChainPriorityMangle),
		rules: [][]expr.Any{
			slices.Concat(matchLink(expr.MetaKeyOIFNAME, f.link), matchSYN(), clampToRoute()),
			slices.Concat(matchLink(expr.MetaKeyIIFNAME, f.link), matchSYN(), clampToRoute()),
		},
	}
	if d.MTU != 0 {
		forward.rules = append(forward.rules,
			slices.Concat(matchLink(expr.MetaKeyIIFNAME, f.link), matchFamily(unix.NFPROTO_IPV4), matchSYN(), clampTo(d.MTU-headers4)),
			slices.Concat(matchLink(expr.MetaKeyIIFNAME, f.link), matchFamily(unix.NFPROTO_IPV6), matchSYN(), clampTo(d.MTU-headers6)))
	}
	for _, a := range d.Attached {
		forward.rules = append(forward.rules, clampAttached(a)...)
	}
	if !d.Restrict {
		return []chainRules{forward}
	}
	jumps, restricted := restrictions(f.link, d, others)
	forward.rules = append(forward.rules, jumps...)
	all := []chainRules{forward}
	if c := f.sources(d, others); len(c.rules) > 0 {
		all = append(all, c)
	}
	return append(all, restricted...)
}

// restrictions returns the chains that limit forwarding to and from d.Prefixes, and the rules of a forward chain that jump there.
func restrictions(link string, d Desired, others translation) (jumps [][]expr.Any, chains []chainRules) {
	var came [][]expr.Any
	if others.any {
		came = cameTo(d)
	}
	toInternet, jumps, chains := exitChains(d.Exit)
	came = append(came, toInternet...)
	jumps = append(jumps, slices.Concat(matchLink(expr.MetaKeyIIFNAME, link), jumpTo("inbound")),
		slices.Concat(matchLink(expr.MetaKeyOIFNAME, link), jumpTo("outbound")))
	chains = append(chains, restrictTo("inbound", nil, d.Prefixes, came), outboundChain(d, others), rejectSource(!d.missing.has(featureReject)))
	if len(d.Attached) == 0 {
		return jumps, chains
	}
	for _, a := range d.Attached {
		jumps = append(jumps, slices.Concat(matchLink(expr.MetaKeyIIFNAME, a.Link), jumpTo("attached")))
		for _, s := range d.outbound.blocked {
			jumps = append(jumps, slices.Concat(matchLink(expr.MetaKeyOIFNAME, a.Link), matchLink(expr.MetaKeyIIFNAME, s.Link), matchAddress(s.Prefix, source), jumpTo(rejectChain)))
		}
	}
	return jumps, append(chains, restrictTo("attached", d.tunnels(link), slices.Concat(d.Prefixes, d.AttachedElsewhere), came))
}

// clampAttached are the clamps of an attached interface.
func clampAttached(a Attached) [][]expr.Any {
	var rules [][]expr.Any
	for _, key := range []expr.MetaKey{expr.MetaKeyOIFNAME, expr.MetaKeyIIFNAME} {
		rules = append(rules,
			slices.Concat(matchLink(key, a.Link), matchSYN(), clampToRoute()),
			slices.Concat(matchLink(key, a.Link), matchFamily(unix.NFPROTO_IPV4), matchSYN(), clampTo(a.MTU-headers4)),
			slices.Concat(matchLink(key, a.Link), matchFamily(unix.NFPROTO_IPV6), matchSYN(), clampTo(a.MTU-headers6)))
	}
	return rules
}

// restrictTo is a chain that drops what leaves neither through the links nor
// to the prefixes, and for which none of the further rules returns.
func restrictTo(name string, links []string, prefixes []netip.Prefix, further [][]expr.Any) chainRules {
	c := chainRules{chain: &nftables.Chain{Name: name}}
	for _, l := range links {
		c.rules = append(c.rules, append(matchLink(expr.MetaKeyOIFNAME, l), &expr.Verdict{Kind: expr.VerdictReturn}))
	}
	for _, p := range prefixes {
		c.rules = append(c.rules, append(matchAddress(p, destination), &expr.Verdict{Kind: expr.VerdictReturn}))
	}
	c.rules = append(c.rules, further...)
	c.rules = append(c.rules, []expr.Any{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop}})
	return c
}

func matchLink(key expr.MetaKey, link string) []expr.Any {
	name := make([]byte, unix.IFNAMSIZ)
	copy(name, link)
	return []expr.Any{
		&expr.Meta{Key: key, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: name},
	}
}

func matchFamily(family byte) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{family}},
	}
}

// matchSYN matches the first two segments of a TCP connection.
func matchSYN() []expr.Any {
	return append([]expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{unix.IPPROTO_TCP}},
	}, matchTCPFlags(tcpSYN|tcpRST, tcpSYN)...)
}

// matchTCPFlags compares some bits of byte 13 of a TCP header (RFC 9293, section 3.1).
func matchTCPFlags(mask, want byte) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 13, Len: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{mask}, Xor: []byte{0}},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{want}},
	}
}

// field is one of the two addresses in the network header.
type field struct{ offset4, offset6 uint32 }

// Where the addresses are in the IPv4 (RFC 791) and the IPv6 header (RFC 8200).
var (
	source      = field{12, 8}
	destination = field{16, 24}
)

// loadAddress puts an address of packets of one family into register 1.
func loadAddress(family byte, f field) *expr.Payload {
	if family == unix.NFPROTO_IPV6 {
		return &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: f.offset6, Len: 16}
	}
	return &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: f.offset4, Len: 4}
}

func matchAddress(p netip.Prefix, f field) []expr.Any {
	family := familyOf(p)
	return slices.Concat(matchFamily(family), []expr.Any{loadAddress(family, f)}, matchPrefix(p))
}

func familyOf(p netip.Prefix) byte {
	if p.Addr().Is6() {
		return unix.NFPROTO_IPV6
	}
	return unix.NFPROTO_IPV4
}

// matchPrefix matches the address in register 1.
func matchPrefix(p netip.Prefix) []expr.Any {
	addr := p.Addr().AsSlice()
	mask := make([]byte, len(addr))
	for bit := range p.Bits() {
		mask[bit/8] |= 0x80 >> (bit % 8)
	}
	size := uint32(len(addr))
	return []expr.Any{
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: size, Mask: mask, Xor: make([]byte, size)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: addr},
	}
}

// tcpOptionMSS is the kind of the maximum segment size option, a 16-bit number
// after two bytes (RFC 9293, section 3.2).
const tcpOptionMSS = 2

var writeMSS = &expr.Exthdr{SourceRegister: 1, Type: tcpOptionMSS, Offset: 2, Len: 2, Op: expr.ExthdrOpTcpopt}

func clampToRoute() []expr.Any {
	return []expr.Any{
		&expr.Rt{Register: 1, Key: expr.RtTCPMSS},
		&expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 2, Size: 2},
		writeMSS,
	}
}

func clampTo(size int) []expr.Any {
	return []expr.Any{
		&expr.Immediate{Register: 1, Data: binary.BigEndian.AppendUint16(nil, uint16(size))},
		writeMSS,
	}
}
