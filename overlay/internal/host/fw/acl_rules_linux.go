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

// The chains with the rules of policy.Filter and of its parts Inside, FromClients, Outbound and Public.
const (
	meshRules       = "judged"
	siteRules       = "judged-site"
	clientRules     = "judged-clients"
	outboundRules   = "judged-outbound"
	publicRules     = "public"
	publicSiteRules = "public-site"
)

// view says where the packets of one direction have the fields that a rule names.
type view struct {
	initiator, responder addressField
	port                 uint32 // the offset of the responder's port
	suffix               string // of the chains for these packets
}

var (
	requests = view{initiator: source, responder: destination, port: destinationPort}
	replies  = view{initiator: destination, responder: source, port: sourcePort, suffix: "-reply"}
	views    = []view{requests, replies}
)

func (v view) chain(name string) string { return name + v.suffix }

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
	verdict verdictKind
	filter  policy.Filter
	local   localAddresses
	rules   []policy.Rule // the rules of filter, each with one protocol number and with local addresses
}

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

func newACLRules(name string, verdict verdictKind, f policy.Filter, local localAddresses) aclRules {
	set := aclRules{name: name, verdict: verdict, filter: f, local: local}
	for _, r := range f.Rules {
		protocols := []policy.Protocol{r.Protocol}
		if r.Protocol == policy.ICMP {
			protocols = append(protocols, policy.ICMPv6)
		}
		destinations := local.prefixesOf(r.To.Prefix)
		for _, from := range local.sourcesOf(r.From.Prefix) {
			for _, to := range destinations {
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

// allowChain names the chain that caches and gives the verdict "allow" of a list of rules.
func allowChain(rules string) string { return rules + "-allow" }

// chains returns the rules for requests and for replies. With counted, the rules for requests count and log.
func (s aclRules) chains(d Desired, counted bool) []chainRules {
	all := []chainRules{{&nftables.Chain{Name: allowChain(s.name)}, slices.Concat(d.cacheVerdict(s.verdict), oneRule(accept()))}}
	for _, v := range views {
		chain, targets := s.compile(d, v, counted && v == requests)
		all = append(append(all, chain.chainRules), targets...)
	}
	return all
}

// aclCounter names a counter of an ACL rule.
type aclCounter struct {
	rule     int  // the index in aclRules.rules
	returned bool // the counter has the packets to which the target of the rule has given no verdict
}

// compile returns the chain of the rules, and the targets of its jumps. A group of addresses has a chain of its own, so
// that the number of rules is the sum of ACL lines and prefixes, not their product. The lines share that chain, so
// each line has two counters: before the jump, and after a return.
func (s aclRules) compile(d Desired, v view, counted bool) (chain countingChain[aclCounter], targets []chainRules) {
	name := v.chain(s.name)
	target := func(suffix string, rules [][]expr.Any) []expr.Any {
		targets = append(targets, chainRules{&nftables.Chain{Name: name + suffix}, rules})
		return jumpTo(name + suffix)
	}
	allow := goTo(allowChain(s.name))
	deny := withVerdict(expr.VerdictDrop)
	if counted && d.logGroup != 0 && s.filter.Observer != nil {
		deny = target("-drop", [][]expr.Any{logDenial(d.logGroup, s.name), deny})
	}
	groups := make(map[policy.Rule][]expr.Any)
	// viaGroup returns the jump to a chain that gives a verdict to the addresses of a group.
	viaGroup := func(key policy.Rule, prefixes []netip.Prefix, field addressField, verdict []expr.Any) []expr.Any {
		if groups[key] == nil {
			var rules [][]expr.Any
			for _, p := range prefixes {
				rules = append(rules, slices.Concat(matchAddress(p, field), verdict))
			}
			groups[key] = target(fmt.Sprint("-group-", len(groups)), rules)
		}
		return groups[key]
	}

	chain = newCountingChain[aclCounter](&nftables.Chain{Name: name})
	chain.addUnnamed(matchStatus(ctExpected, true), jumpTo(parentDeniedChain))
	chain.addUnnamed(matchStatus(ctExpected, true), allow)
	chain.addUnnamed(matchRelated(), goTo(icmpErrorChain))
	for i, r := range s.rules {
		verdict := allow
		switch {
		case r.NewOnly:
			verdict = target(fmt.Sprint("-new-", i), s.denyNew(d, deny))
		case !r.Allow:
			verdict = deny
		}
		key := policy.Rule{Allow: r.Allow, NewOnly: r.NewOnly}
		destinations, toGroup := s.filter.Targets[r.To]
		if toGroup {
			key.To = r.To
			verdict = viaGroup(key, s.local.withoutLANs(destinations), v.responder, verdict)
			r.To = policy.Who{}
		}
		sources, fromGroup := s.filter.Groups[r.From]
		if fromGroup {
			key.From = r.From
			verdict = viaGroup(key, sources, v.initiator, verdict)
			r.From = policy.Who{}
		}
		match := v.matchRule(r)
		hit := match
		switch {
		case !counted:
			chain.addUnnamed(match, verdict)
		case r.Allow: // a connection counts once, although it meets each new generation of the rules
			hit = slices.Concat(match, matchStatus(ctConfirmed, false))
			chain.add(aclCounter{rule: i}, hit, count())
			chain.addUnnamed(match, verdict)
		default:
			chain.add(aclCounter{rule: i}, match, count(), verdict)
		}
		if counted && (toGroup || fromGroup || r.NewOnly) {
			chain.add(aclCounter{rule: i, returned: true}, hit, count())
		}
	}
	chain.addUnnamed(allow)
	return chain, targets
}

// denyNew returns the rules of policy.Rule.NewOnly. An outbound flow is new until it has a reply, because its first packet
// may have taken another route.
func (s aclRules) denyNew(d Desired, deny []expr.Any) [][]expr.Any {
	established := matchStatus(ctConfirmed, true)
	if s.verdict == outboundVerdict {
		established = matchStatus(ctSeenReply, true)
	}
	return slices.Concat(d.ifMidstream(deny), oneRule(established, withVerdict(expr.VerdictReturn)), oneRule(deny))
}

// icmpErrorChain has the ICMP errors and resets about a flow without a cached verdict. The packet that an error is about
// has met the rules, so the error passes only if the entry cannot hold that verdict.
const icmpErrorChain = "unjudged-errors"

func relatedChains(d Desired) []chainRules {
	var rules [][]expr.Any
	if d.generation.slot != 0 {
		rules = [][]expr.Any{
			setLabels(hostnet.LabelWritable),
			slices.Concat(matchLabels(hostnet.LabelWritable|hostnet.LabelPickedUp, hostnet.LabelWritable), countAndDrop()),
		}
	}
	return []chainRules{{&nftables.Chain{Name: icmpErrorChain}, append(rules, accept())}, parentDeniedRules(d)}
}
