package fw

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

// confirmed is IPS_CONFIRMED of linux/netfilter/nf_conntrack_common.h: the first packet of the connection has passed
// this host. Unlike "established" it holds for flows without replies.
const confirmed = 1 << 3

// The chains with the rules for connections out of the overlay, and with those of policy.Filter.Inside.
const (
	meshRules = "judged"
	siteRules = "judged-site"
)

// aclChains apply the ACL to the first packet of each connection out of the overlay or from an attached interface:
// after conntrack, and before foreign DNAT. With counted, the rules have hit counters.
//
// An ACL that denies nothing only tracks connections, so that its first deny rule knows who has opened them.
func aclChains(link string, d Desired, priority nftables.ChainPriority, counted bool) []chainRules {
	arriving := chainRules{chain: baseChain("arriving", nftables.ChainHookPrerouting, priority)}
	leaving := chainRules{chain: baseChain("leaving", nftables.ChainHookPostrouting, priority)}
	denies := d.Policy.Denies()
	if denies && d.Policy.Unsynced {
		arriving.rules, leaving.rules = unsyncedRules(link)
	}
	track := func(link string, mark hostnet.Mark, rules string) {
		in, out := matchLink(expr.MetaKeyIIFNAME, link), matchLink(expr.MetaKeyOIFNAME, link)
		arriving.rules = append(arriving.rules, markMidstream(in, mark))
		leaving.rules = append(leaving.rules, markMidstream(out, hostnet.MarkRecheck))
		if denies {
			arriving.rules = append(arriving.rules, slices.Concat(in, jumpTo("ongoing")), slices.Concat(in, jumpTo(rules)))
			leaving.rules = append(leaving.rules, dropDenied(out))
		}
	}
	track(link, hostnet.MarkAssumed, meshRules)
	for _, a := range d.Attached {
		track(a.Link, hostnet.MarkRecheck, "from-attached") // the rules may deny either direction
	}
	all := []chainRules{arriving, leaving}
	if !denies {
		return all
	}
	all = append(all, ongoingChain())
	for _, set := range ruleSets(d) {
		all = append(all, set.chains(d.logGroup, counted)...)
	}
	return append(all, attachedChains(link, d, priority)...)
}

// attachedChains choose the rules for connections from and to attached interfaces. A connection into the overlay meets
// the rules of its destination only. One out of the overlay may come through another gateway of the site.
func attachedChains(link string, d Desired, priority nftables.ChainPriority) []chainRules {
	if len(d.Attached) == 0 {
		return nil
	}
	from := chainRules{chain: &nftables.Chain{Name: "from-attached"}}
	to := chainRules{chain: &nftables.Chain{Name: "to-attached"}, rules: [][]expr.Any{jumpTo("ongoing")}}
	for _, p := range d.OtherSites {
		from.rules = append(from.rules, slices.Concat(matchAddress(p, destination), decide(expr.VerdictReturn)))
		to.rules = append(to.rules, slices.Concat(matchAddress(p, source), []expr.Any{&expr.Verdict{Kind: expr.VerdictGoto, Chain: meshRules}}))
	}
	from.rules, to.rules = append(from.rules, jumpTo(siteRules)), append(to.rules, jumpTo(siteRules))

	judged := [][]expr.Any{slices.Concat(matchLink(expr.MetaKeyIIFNAME, link), decide(expr.VerdictAccept))}
	var jumps [][]expr.Any
	for _, a := range d.Attached {
		judged = append(judged, slices.Concat(matchLink(expr.MetaKeyIIFNAME, a.Link), decide(expr.VerdictAccept)))
		jumps = append(jumps, slices.Concat(matchLink(expr.MetaKeyOIFNAME, a.Link), jumpTo("to-attached")))
	}
	// The first packet of a connection may cause an ICMP error before its entry is confirmed.
	related := []expr.Any{
		&expr.Ct{Register: 1, Key: expr.CtKeySTATE},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, expr.CtStateBitRELATED)},
		&expr.Verdict{Kind: expr.VerdictAccept},
	}
	return []chainRules{
		from, to,
		{baseChain("forward-attached", nftables.ChainHookForward, priority), append(judged, jumps...)},
		{baseChain("output-attached", nftables.ChainHookOutput, priority), append([][]expr.Any{related}, jumps...)},
	}
}

// ruleSet is the content of meshRules or siteRules.
type ruleSet struct {
	name   string
	filter policy.Filter
	local  localAddresses
	rules  []policy.Rule // those of filter, each with one protocol number and with the addresses that packets have here
}

func ruleSets(d Desired) []ruleSet {
	sets := []ruleSet{newRuleSet(meshRules, d.Policy, localAddresses{})}
	if len(d.Attached) > 0 {
		sets = append(sets, newRuleSet(siteRules, d.Policy.Inside(), localAddresses{d.Map, d.Source, d.containerSubnets()}))
	}
	return sets
}

func newRuleSet(name string, f policy.Filter, local localAddresses) ruleSet {
	set := ruleSet{name: name, filter: f, local: local}
	for _, r := range f.Rules {
		protocols := []policy.Protocol{r.Protocol}
		if r.Protocol == policy.ICMP {
			protocols = append(protocols, policy.ICMPv6)
		}
		destinations := local.of(r.To.Prefix)
		for _, r.From.Prefix = range local.sourcesOf(r.From.Prefix) {
			for _, r.To.Prefix = range destinations {
				for _, r.Protocol = range protocols {
					set.rules = append(set.rules, r)
				}
			}
		}
	}
	return set
}

// chains returns the chain of the set, and those to which it jumps. A group of sources has a chain of its own, so
// that the number of rules is the sum of ACL lines and prefixes, not their product. The lines share that chain, so
// each has two counters: before the jump, and after a return.
func (s ruleSet) chains(logGroup uint16, counted bool) []chainRules {
	var counter []expr.Any
	if counted {
		counter = []expr.Any{&expr.Counter{}}
	}
	all := []chainRules{{chain: &nftables.Chain{Name: s.name}}}
	verdicts := map[bool][]expr.Any{true: decide(expr.VerdictAccept), false: decide(expr.VerdictDrop)}
	if logGroup != 0 {
		denied := chainRules{&nftables.Chain{Name: s.name + "-drop"}, [][]expr.Any{logDenial(logGroup, s.name), verdicts[false]}}
		all, verdicts[false] = append(all, denied), jumpTo(denied.chain.Name)
	}
	groups := make(map[policy.Rule]string)
	for _, r := range s.rules {
		sources, grouped := s.filter.Groups[r.From]
		if !grouped {
			all[0].rules = append(all[0].rules, slices.Concat(matchRule(r), counter, verdicts[r.Allow]))
			continue
		}
		key := policy.Rule{From: r.From, Allow: r.Allow}
		if groups[key] == "" {
			groups[key] = fmt.Sprint("senders-", len(groups))
			group := chainRules{chain: &nftables.Chain{Name: groups[key]}}
			for _, p := range sources {
				group.rules = append(group.rules, slices.Concat(matchAddress(p, source), verdicts[r.Allow]))
			}
			all = append(all, group)
		}
		r.From = policy.Who{}
		all[0].rules = append(all[0].rules, slices.Concat(matchRule(r), counter, jumpTo(groups[key])))
		if counted {
			all[0].rules = append(all[0].rules, slices.Concat(matchRule(r), counter))
		}
	}
	return all
}

// TCP flags (RFC 9293, section 3.1).
const (
	tcpSYN = 0x02
	tcpRST = 0x04
	tcpACK = 0x10
)

// ongoingChain decides about the packets of connections that conntrack knows. A SYN always meets the rules, because an
// entry may outlive its connection.
func ongoingChain() chainRules {
	return chainRules{chain: &nftables.Chain{Name: "ongoing"}, rules: [][]expr.Any{
		slices.Concat(matchTCP(), matchTCPFlags(tcpSYN|tcpACK, tcpSYN), decide(expr.VerdictReturn)),
		slices.Concat(matchConnMark(hostnet.MarkRecheck), matchTCP(), decide(expr.VerdictReturn)),
		dropDenied(nil),
		slices.Concat(matchStatus(confirmed, true), decide(expr.VerdictAccept)),
	}}
}

// markMidstream marks the entry that conntrack makes for a TCP connection whose SYN it has not seen, as after a reboot.
func markMidstream(match []expr.Any, mark hostnet.Mark) []expr.Any {
	return slices.Concat(match, matchStatus(confirmed, false), matchTCP(), matchTCPFlags(tcpSYN, 0), setConnMark(mark))
}

func dropDenied(match []expr.Any) []expr.Any {
	return slices.Concat(match, matchConnMark(hostnet.MarkDenied), []expr.Any{&expr.Counter{}}, decide(expr.VerdictDrop))
}

func decide(kind expr.VerdictKind) []expr.Any { return []expr.Any{&expr.Verdict{Kind: kind}} }

func matchTCP() []expr.Any { return matchRule(policy.Rule{Protocol: policy.TCP}) }

// Where the ports are in a transport header.
const (
	sourcePort      = 0
	destinationPort = 2
)

// loadConnMark puts (mark & mask) ^ xor into register 1.
func loadConnMark(mask, xor uint32) []expr.Any {
	return []expr.Any{
		&expr.Ct{Register: 1, Key: expr.CtKeyMARK},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binary.NativeEndian.AppendUint32(nil, mask), Xor: binary.NativeEndian.AppendUint32(nil, xor)},
	}
}

func matchConnMark(mark hostnet.Mark) []expr.Any {
	return append(loadConnMark(hostnet.MarkMask, 0), &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, uint32(mark))})
}

func setConnMark(mark hostnet.Mark) []expr.Any {
	return append(loadConnMark(^hostnet.MarkMask, uint32(mark)), &expr.Ct{Register: 1, SourceRegister: true, Key: expr.CtKeyMARK})
}

func matchRule(r policy.Rule) (match []expr.Any) {
	if r.Protocol != 0 {
		match = append(match, &expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{byte(r.Protocol)}})
	}
	if r.Low != 0 {
		match = append(match, &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: destinationPort, Len: 2},
			&expr.Cmp{Op: expr.CmpOpGte, Register: 1, Data: binary.BigEndian.AppendUint16(nil, r.Low)},
			&expr.Cmp{Op: expr.CmpOpLte, Register: 1, Data: binary.BigEndian.AppendUint16(nil, r.High)})
	}
	if r.From.Prefix.IsValid() {
		match = append(match, matchAddress(r.From.Prefix, source)...)
	}
	if r.To.Prefix.IsValid() {
		match = append(match, matchAddress(r.To.Prefix, destination)...)
	}
	return match
}
