package fw

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// This file decides which rules of the ACL a packet meets. The interface and the direction of the conntrack entry say who
// has opened the flow. A request travels from the initiator, and a reply towards the initiator.
// A packet skips the rules only if its entry has the cached verdict of these rules (docs/decisions/0018-verdicts-are-a-cache.md).

// beforeLeavingACL precedes both copies of the ACL in the postrouting hook, which precede the confirmation of conntrack entries.
const beforeLeavingACL = afterAll - 3

// aclBuilder collects the chains of one copy of the ACL.
type aclBuilder struct {
	link string
	d    Desired
	// early precedes foreign DNAT, and late follows all NAT. At both priorities, a packet has its addresses in the mesh.
	early, late nftables.ChainPriority
	chains      []chainRules
}

// aclChains returns the chains of the ACL. With counted, the rules have hit counters.
//
// An ACL that denies nothing only tracks connections, so that its first deny rule knows who has opened them.
func aclChains(link string, d Desired, priority nftables.ChainPriority, counted bool) []chainRules {
	b := &aclBuilder{link: link, d: d, early: priority, late: beforeLeavingACL + 1 + priority - *nftables.ChainPriorityMangle}
	if !d.Policy.Denies() {
		b.track()
		return b.chains
	}
	b.inbound()
	b.outbound()
	b.attached()
	b.public()
	for _, set := range aclRulesOf(d) {
		b.chains = append(b.chains, set.chains(d, counted)...)
	}
	return slices.Concat(b.chains, relatedChains(d), d.generation.marker())
}

func (b *aclBuilder) chain(name string, rules ...[][]expr.Any) {
	b.chains = append(b.chains, chainRules{&nftables.Chain{Name: name}, slices.Concat(rules...)})
}

func (b *aclBuilder) hook(name string, hook *nftables.ChainHook, priority nftables.ChainPriority, rules ...[][]expr.Any) {
	b.chains = append(b.chains, chainRules{baseChain(name, hook, priority), slices.Concat(rules...)})
}

// oneRule returns a list with the rule that consists of some parts.
func oneRule(parts ...[]expr.Any) [][]expr.Any { return [][]expr.Any{slices.Concat(parts...)} }

// onEach returns one rule for each link.
func onEach(links []string, match func(link string) []expr.Any, parts ...[]expr.Any) (rules [][]expr.Any) {
	for _, l := range links {
		rules = append(rules, slices.Concat(match(l), slices.Concat(parts...)))
	}
	return rules
}

func accept() []expr.Any { return withVerdict(expr.VerdictAccept) }

func (b *aclBuilder) attachedLinks() []string { return b.d.tunnels(b.link)[1:] }

func (b *aclBuilder) track() {
	tunnels := b.d.tunnels(b.link)
	b.hook("arriving", nftables.ChainHookPrerouting, b.early, onEach(tunnels, matchInput, b.d.markMidstream()))
	b.hook("leaving", nftables.ChainHookPostrouting, b.late, onEach(tunnels, matchOutput, b.d.markMidstream()))
}

// requests adds a chain that sends the requests among its packets to the chain target, unless a rule of cached accepts them.
// Every SYN counts as a request, because an entry may outlive its connection. So does every segment of a connection
// whose initiator is unknown. The rules of first come before these segments are recognised.
func (b *aclBuilder) requests(name string, cached, first [][]expr.Any, target string) {
	b.chain(name, cached, oneRule(matchTCP(), jumpTo(name+"-tcp")), b.d.acceptUnlessParentDenied(matchReply()), oneRule(goTo(target)))
	b.chain(name+"-tcp", oneRule(matchTCPFlags(tcpSYN|tcpACK, tcpSYN), goTo(target)), first, b.d.ifMidstream(goTo(target)))
}

// inbound applies the rules for the connections that other sites open. A connection whose initiator is unknown counts
// as such a connection.
func (b *aclBuilder) inbound() {
	cached := b.d.acceptCached(inboundVerdict, 0)
	mark := oneRule(b.d.markMidstream())
	pickUp := b.d.pickUpRules()
	b.hook("arriving", nftables.ChainHookPrerouting, b.early,
		oneRule(matchInput(b.link), goTo("from-mesh")), onEach(b.attachedLinks(), matchInput, goTo("from-attached")))
	b.requests("from-mesh", cached, slices.Concat(pickUp.arriving, mark), meshRules)

	b.hook("leaving", nftables.ChainHookPostrouting, b.late,
		oneRule(matchOutput(b.link), goTo("to-mesh")), onEach(b.attachedLinks(), matchOutput, goTo("to-attached-initiator")))
	b.chain("to-mesh", pickUp.unanswered, cached, oneRule(matchTCP(), jumpTo("to-mesh-tcp")),
		b.d.acceptUnlessParentDenied(matchRequest()), oneRule(matchReply(), goTo(replies.chain(meshRules))))
	b.chain("to-mesh-tcp", pickUp.leaving, mark, b.d.ifMidstream(goTo(replies.chain(meshRules))))
}

// outbound applies the rules for the connections that this site opens.
func (b *aclBuilder) outbound() {
	if len(b.d.Policy.OutboundRules) == 0 {
		return
	}
	cached := b.d.acceptCached(outboundVerdict, 0)
	b.hook("outbound-hook", nftables.ChainHookPostrouting, b.late, oneRule(matchOutput(b.link), goTo("outbound-requests")))
	b.chain("outbound-requests", cached, oneRule(matchReply(), accept()), oneRule(goTo(outboundRules)))
	b.hook("outbound-replies-hook", nftables.ChainHookPrerouting, b.early, oneRule(matchInput(b.link), goTo("outbound-replies")))
	b.chain("outbound-replies", cached, oneRule(matchReply(), goTo(replies.chain(outboundRules))))
}

// attached applies the rules for the connections from and to attached peers. The gateway of another site decides about
// a connection to that site, unless policy.Filter.FromClients denies that connection here. A connection from another site
// may come through another gateway of this site.
//
// A segment whose initiator is unknown is a request in both directions, so its entry never uses the cache.
func (b *aclBuilder) attached() {
	links := b.attachedLinks()
	if len(links) == 0 {
		return
	}
	for _, v := range views {
		leaving := allowChain(siteRules)
		if b.d.Policy.FromClients != nil {
			leaving = v.chain(clientRules)
		}
		var toOtherSite, fromOtherSite [][]expr.Any
		for _, p := range b.d.OtherSites {
			toOtherSite = append(toOtherSite, slices.Concat(matchAddress(p, v.responder), goTo(leaving)))
			fromOtherSite = append(fromOtherSite, slices.Concat(matchAddress(p, v.initiator), goTo(v.chain(meshRules))))
		}
		b.chain(v.chain("opened-by-attached"), toOtherSite, oneRule(goTo(v.chain(siteRules))))
		b.chain(v.chain("opened-to-attached"), fromOtherSite, oneRule(goTo(v.chain(siteRules))))
	}
	mark := oneRule(b.d.markMidstream())
	cached := b.d.acceptCached(siteVerdict, hostnet.LabelMidstream)
	b.requests("from-attached", cached, mark, "opened-by-attached")
	b.chain("to-attached-initiator", mark, cached,
		b.d.acceptUnlessParentDenied(matchRequest()), oneRule(matchReply(), goTo(replies.chain("opened-by-attached"))))

	// A flow between two tunnels has met the rules at the interface of its initiator.
	tunnels := b.d.tunnels(b.link)
	cached = slices.Concat(cached, b.d.acceptCached(inboundVerdict, hostnet.LabelMidstream))
	b.requests("to-attached", cached, nil, "opened-to-attached")
	b.chain("from-attached-responder",
		cached, onEach(tunnels, matchOutput, accept()), oneRule(matchReply(), goTo(replies.chain("opened-to-attached"))))
	fromResponder := onEach(links, matchInput, goTo("from-attached-responder"))
	toResponder := onEach(links, matchOutput, goTo("to-attached"))
	b.hook("forward-attached", nftables.ChainHookForward, b.early, fromResponder, oneRule(matchInput(b.link), accept()), toResponder)
	b.hook("input-attached", nftables.ChainHookInput, b.early, fromResponder)
	b.hook("output-attached", nftables.ChainHookOutput, b.early, toResponder)
}

// public applies policy.Filter.Public, except to the reflected ports and to the connections that DNAT has translated.
func (b *aclBuilder) public() {
	if b.d.Policy.Public == nil {
		return
	}
	passed := slices.Concat(b.d.acceptCached(publicVerdict, 0), oneRule(matchStatus(ctDestinationNAT, true), accept()))
	var arriving, leaving [][]expr.Any
	apply := func(set string, links []string) {
		for _, v := range views {
			var reflected [][]expr.Any
			for _, p := range b.d.reflected {
				reflected = append(reflected, slices.Concat(p.match(v), accept()))
			}
			b.chain(v.chain(set+"-ports"), reflected, oneRule(goTo(v.chain(set))))
		}
		b.requests(set+"-requests", passed, nil, set+"-ports")
		b.chain(set+"-replies", passed, oneRule(matchReply(), goTo(replies.chain(set+"-ports"))))
		arriving = append(arriving, onEach(links, matchInput, goTo(set+"-requests"))...)
		leaving = append(leaving, onEach(links, matchOutput, goTo(set+"-replies"))...)
	}
	apply(publicRules, []string{b.link})
	if links := b.attachedLinks(); len(links) > 0 {
		apply(publicSiteRules, links)
	}
	b.hook("public-hook", nftables.ChainHookPrerouting, beforeForeignDNAT, arriving)
	b.hook("public-replies-hook", nftables.ChainHookPostrouting, b.late, leaving)

	// A reflected port must not lead to a service of this host while the NAT rules are flushed.
	var untranslated [][]expr.Any
	for _, p := range b.d.reflected {
		if p.translates() {
			untranslated = append(untranslated, slices.Concat(p.match(requests), withVerdict(expr.VerdictDrop)))
		}
	}
	b.chain("public-untranslated", untranslated)
	b.hook("public-input", nftables.ChainHookInput, *nftables.ChainPriorityMangle,
		onEach(b.d.tunnels(b.link), matchInput, matchStatus(ctConfirmed|ctDestinationNAT, false), jumpTo("public-untranslated")))
}
