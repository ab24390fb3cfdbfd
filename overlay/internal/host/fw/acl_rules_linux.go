package fw

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

// The ACL (policy.Filter) consists of up to six lists of rules, and this file compiles each list to nftables chains.
// In a list, the first rule that matches decides, and a packet that matches no rule is allowed. Allowing a flow also
// sets a conntrack label, which caches the verdict so that later packets skip the list.
//
// The host that opens a connection is the initiator, and its packets are requests. The other host is the responder.

// The names of the lists, which are also the names of their chains.
const (
	meshRules       = "judged"          // for connections from other sites
	siteRules       = "judged-site"     // for connections from and to attached peers that stay within the site
	clientRules     = "judged-clients"  // for connections from OpenVPN clients to other sites
	outboundRules   = "judged-outbound" // for connections that this site opens
	publicRules     = "public"          // for connections from other sites to the public addresses of an exit
	publicSiteRules = "public-site"     // for connections from attached peers to those addresses
)

// view says where the packets of one direction have the fields that a rule names. A rule describes a connection, so each
// list of rules exists twice: for requests, and with source and destination swapped for replies.
type view struct {
	initiator, responder addressField
	port                 uint32 // the offset of the responder's port
	suffix               string // ends the names of the chains for this direction
}

var (
	requests = view{initiator: source, responder: destination, port: destinationPort}
	replies  = view{initiator: destination, responder: source, port: sourcePort, suffix: "-reply"}
	views    = []view{requests, replies}
)

// chainName returns the name that a chain has for this direction.
func (v view) chainName(name string) string { return name + v.suffix }

// matchRule matches the packets of this direction whose connection has the protocol, ports and prefixes of r.
func (v view) matchRule(r policy.Rule) (match []expr.Any) {
	if r.Protocol != 0 {
		match = matchProtocol(byte(r.Protocol))
	}
	if r.Low != 0 {
		match = append(match, loadTransport(v.port, 2),
			&expr.Cmp{Op: expr.CmpOpGte, Register: 1, Data: binary.BigEndian.AppendUint16(nil, r.Low)},
			&expr.Cmp{Op: expr.CmpOpLte, Register: 1, Data: binary.BigEndian.AppendUint16(nil, r.High)})
	}
	if r.From.Prefix.IsValid() {
		match = append(match, matchAddress(r.From.Prefix, v.initiator)...)
	}
	if r.To.Prefix.IsValid() {
		match = append(match, matchAddress(r.To.Prefix, v.responder)...)
	}
	return match
}

// aclRules is one list of rules. Its chains end with a verdict for every packet.
type aclRules struct {
	name    string
	verdict verdictKind // selects the label that caches the verdict "allow"
	filter  policy.Filter
	local   localAddresses // translates the addresses in filter to the addresses in the packets
	rules   []policy.Rule  // the rules of filter, each with one protocol number and with local addresses
}

// aclRulesOf returns the lists of rules that d needs. A packet from or to another site has its addresses of the mesh
// when it meets the rules, so those lists get a zero localAddresses. A packet within the site has local addresses.
func aclRulesOf(d Desired) []aclRules {
	attached := len(d.Attached) > 0
	sets := []aclRules{newACLRules(meshRules, inboundVerdict, d.Policy, localAddresses{})}
	if attached {
		sets = append(sets, newACLRules(siteRules, siteVerdict, d.Policy.Inside(), localAddresses{d.Map, d.Source, d.containerSubnets()}))
	}
	if clients := d.Policy.FromClients; attached && clients != nil {
		sets = append(sets, newACLRules(clientRules, siteVerdict, *clients, localAddresses{}))
	}
	if len(d.Policy.OutboundRules) > 0 {
		sets = append(sets, newACLRules(outboundRules, outboundVerdict, d.Policy.Outbound(), localAddresses{}))
	}
	if public := d.Policy.Public; public != nil {
		sets = append(sets, newACLRules(publicRules, publicVerdict, *public, localAddresses{}))
		if attached {
			sets = append(sets, newACLRules(publicSiteRules, publicVerdict, public.Inside(), localAddresses{mapping: d.Map}))
		}
	}
	return sets
}

// newACLRules expands each rule of f to one rule for each local source prefix, local destination prefix and protocol
// number. A rule for ICMP covers ICMPv6 too.
func newACLRules(name string, verdict verdictKind, f policy.Filter, local localAddresses) aclRules {
	set := aclRules{name: name, verdict: verdict, filter: f, local: local, rules: make([]policy.Rule, 0, len(f.Rules))}
	for _, r := range f.Rules {
		protocols := []policy.Protocol{r.Protocol}
		if r.Protocol == policy.ICMP {
			protocols = append(protocols, policy.ICMPv6)
		}
		destinations := local.prefixesOf(r.To.Prefix)
		for _, from := range local.sourcesOf(r.From.Prefix) {
			for _, to := range destinations {
				if mixesFamilies(from, to) {
					continue
				}
				for _, protocol := range protocols {
					r.From.Prefix = from
					r.To.Prefix = to
					r.Protocol = protocol
					set.rules = append(set.rules, r)
				}
			}
		}
	}
	return set
}

// mixesFamilies reports whether one prefix is IPv4 and the other IPv6. No packet matches a rule with both, and nft refuses
// a saved ruleset that has such a rule.
func mixesFamilies(a, b netip.Prefix) bool {
	return a.IsValid() && b.IsValid() && familyOf(a) != familyOf(b)
}

// allowChain names the chain that caches and gives the verdict "allow" of a list of rules.
func allowChain(rules string) string { return rules + "-allow" }

// chains returns the chains of the list, for requests and for replies. With counted, the rules for requests count and log.
func (s aclRules) chains(link string, d Desired, counted bool) []chainRules {
	all := []chainRules{{&nftables.Chain{Name: allowChain(s.name)}, slices.Concat(d.cacheVerdict(link, s.verdict), oneRule(accept()))}}
	for _, v := range views {
		list := d.compiled.get(s, d, v, counted && v == requests)
		all = append(all, list.chain.chainRules)
		for _, target := range list.targets {
			all = append(all, chainRules{&nftables.Chain{Name: target.name}, target.rules(s, d)})
		}
	}
	return all
}

// aclCounter names a counter of an ACL rule.
type aclCounter struct {
	rule     int  // the index in aclRules.rules
	returned bool // the counter has the packets to which the target of the rule has given no verdict
}

// compile returns the chain of the rules for one direction, and the chains that these rules jump to.
//
// A group of addresses has a chain of its own, so that the number of rules is the sum of ACL lines and prefixes, not
// their product. Several lines share that chain, so the chain cannot count the hits of one line. Such a line has two
// counters instead, before the jump and after a return, and its hits are the difference.
func (s aclRules) compile(variant listVariant) compiledList {
	v, counted := variant.view, variant.counted
	name := v.chainName(s.name)
	var targets []listTarget
	// addTarget adds a chain to targets, and returns the jump to that chain.
	addTarget := func(suffix string, rules func(aclRules, Desired) [][]expr.Any) []expr.Any {
		targets = append(targets, listTarget{name + suffix, rules})
		return jumpTo(name + suffix)
	}
	allow := goTo(allowChain(s.name))
	deny := withVerdict(expr.VerdictDrop)
	if variant.logged {
		deny = addTarget("-drop", func(s aclRules, d Desired) [][]expr.Any {
			return [][]expr.Any{logDenial(d.logGroup, s.name), withVerdict(expr.VerdictDrop)}
		})
	}
	// groups has the jump to the chain of each group. The key is a rule with only the fields that decide what the chain
	// contains: the verdict and the groups. Rules that differ only in other fields, such as the port, share the chain.
	groups := make(map[policy.Rule][]expr.Any)
	// viaGroup returns the jump to a chain that gives a verdict to the addresses of a group.
	viaGroup := func(key policy.Rule, members func(aclRules) []netip.Prefix, field addressField, verdict []expr.Any) []expr.Any {
		if groups[key] == nil {
			groups[key] = addTarget(fmt.Sprint("-group-", len(groups)), func(s aclRules, _ Desired) (rules [][]expr.Any) {
				for _, p := range members(s) {
					rules = append(rules, slices.Concat(matchAddress(p, field), verdict))
				}
				return rules
			})
		}
		return groups[key]
	}

	chain := newCountingChain[aclCounter](&nftables.Chain{Name: name})
	// The rules of the list do not apply to two kinds of packet. A flow that a conntrack helper has expected, such as FTP
	// data, is allowed unless its parent connection is denied. An ICMP error or a reset about a flow has a chain of its own.
	chain.addUnnamed(matchStatus(ctExpected, true), jumpTo(parentDeniedChain))
	chain.addUnnamed(matchStatus(ctExpected, true), allow)
	chain.addUnnamed(matchRelated(), goTo(relatedErrorChain))
	for i, r := range s.rules {
		verdict := allow
		switch {
		case r.NewOnly:
			verdict = addTarget(fmt.Sprint("-new-", i), func(s aclRules, d Desired) [][]expr.Any { return s.denyNew(d, deny) })
		case !r.Allow:
			verdict = deny
		}
		// Each group that the rule names puts one more chain before the verdict. With two groups, the rule jumps to the chain
		// of the sources, which jumps to the chain of the destinations, which gives the verdict.
		key := policy.Rule{Allow: r.Allow, NewOnly: r.NewOnly}
		from, to := r.From, r.To
		_, toGroup := s.filter.Targets[to]
		if toGroup {
			key.To = r.To
			destinations := func(s aclRules) []netip.Prefix { return s.local.withoutLANs(s.filter.Targets[to]) }
			verdict = viaGroup(key, destinations, v.responder, verdict)
			r.To = policy.Who{} // the chain of the group matches the destination
		}
		_, fromGroup := s.filter.Groups[from]
		if fromGroup {
			key.From = r.From
			verdict = viaGroup(key, func(s aclRules) []netip.Prefix { return s.filter.Groups[from] }, v.initiator, verdict)
			r.From = policy.Who{} // the chain of the group matches the source
		}
		match := v.matchRule(r)
		hit := match
		switch {
		case !counted:
			chain.addUnnamed(match, verdict)
		case r.Allow:
			// Only the first packet of a connection counts. Later packets pass the rules again whenever the ACL changes,
			// because a change discards the cached verdicts.
			hit = slices.Concat(match, matchStatus(ctConfirmed, false))
			chain.add(aclCounter{rule: i}, hit, count())
			chain.addUnnamed(match, verdict)
		default:
			chain.add(aclCounter{rule: i}, match, count(), verdict)
		}
		mayReturn := toGroup || fromGroup || r.NewOnly
		if counted && mayReturn {
			chain.add(aclCounter{rule: i, returned: true}, hit, count())
		}
	}
	chain.addUnnamed(allow) // no rule has matched
	return compiledList{chain: chain, targets: targets}
}

// denyNew returns the rules for policy.Rule.NewOnly. They return for an established flow, and deny a new flow and a flow
// whose initiator is unknown. An outbound flow is new until it has a reply, because its first packet may have taken
// another route.
func (s aclRules) denyNew(d Desired, deny []expr.Any) [][]expr.Any {
	established := matchStatus(ctConfirmed, true)
	if s.verdict == outboundVerdict {
		established = matchStatus(ctSeenReply, true)
	}
	return slices.Concat(d.ifMidstream(deny), oneRule(established, withVerdict(expr.VerdictReturn)), oneRule(deny))
}

// relatedErrorChain decides about the ICMP errors and resets for a flow without a cached verdict. The packet that caused
// the error has been through the rules, so an allowed flow would have a verdict. The chain therefore drops the error.
// There are two exceptions, in which an allowed flow has no cached verdict either: the conntrack entry cannot hold labels,
// or the flow was admitted without the rules after a failover (see pickUp).
const relatedErrorChain = "unjudged-errors"

// relatedChains returns relatedErrorChain and parentDeniedChain, which all lists of rules share.
func relatedChains(d Desired) []chainRules {
	var rules [][]expr.Any
	if d.generation.slot != 0 { // verdicts are cached
		// The first rule tries to set a label. If the second rule finds that label, the entry could hold a verdict too.
		rules = [][]expr.Any{
			setLabels(hostnet.LabelWritable),
			slices.Concat(matchLabels(hostnet.LabelWritable|hostnet.LabelPickedUp, hostnet.LabelWritable), countAndDrop()),
		}
	}
	return []chainRules{{&nftables.Chain{Name: relatedErrorChain}, append(rules, accept())}, parentDeniedRules(d)}
}
