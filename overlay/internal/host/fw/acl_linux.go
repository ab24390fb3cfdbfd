package fw

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// This file decides which list of ACL rules applies to a packet; acl_rules_linux.go builds the lists. The interface and
// the direction of the conntrack entry say who has opened the flow. That host is the initiator, and the other host is the
// responder. A request travels from the initiator, and a reply towards the initiator.
//
// Each list has a chain for requests and a chain for replies:
//
//	meshRules                     connections from other sites
//	outboundRules                 connections that this site opens
//	siteRules                     connections from and to attached peers that stay within the site, or may pass a host tunnel
//	clientRules                   connections from OpenVPN clients to other sites
//	publicRules, publicSiteRules  connections from other sites, and from attached peers, to the public addresses of an exit
//
// A list that allows a flow caches that verdict in a conntrack label. A packet skips a list only if its entry has the
// cached verdict of that list (docs/decisions/0018-verdicts-are-a-cache.md).
//
// A conntrack helper, such as that of FTP, expects further flows for a "parent" connection. These flows are dropped if
// the parent is denied.
//
// The ACL exists in two copies: in the main table, and just after it in the owned table, which survives a flush.

// beforeLeavingACL is the priority just before both copies of the ACL in the postrouting hook. The copies have the next
// two priorities, and so still run before conntrack confirms its entries.
const beforeLeavingACL = afterAll - 3

// aclBuilder collects the chains of one copy of the ACL.
type aclBuilder struct {
	link    string // the overlay interface
	desired Desired
	// early precedes foreign DNAT, and late follows all NAT. At both priorities, a packet has its addresses in the mesh.
	early, late nftables.ChainPriority
	chains      []chainRules
}

// aclChains returns the chains of the ACL. priority is that of mangle for the main table, and one more for the owned
// table. With counted, the rules have hit counters.
//
// An ACL that denies nothing only tracks connections, so that its first deny rule knows who has opened them.
func aclChains(link string, d Desired, priority nftables.ChainPriority, counted bool) []chainRules {
	b := &aclBuilder{link: link, desired: d, early: priority}
	offset := priority - *nftables.ChainPriorityMangle // keeps the two copies in the same order at the postrouting hook
	b.late = beforeLeavingACL + 1 + offset
	if !d.Policy.Denies() {
		b.track()
		return b.chains
	}
	b.inbound()
	b.outbound()
	b.attached()
	b.public()
	for _, set := range aclRulesOf(d) {
		b.chains = append(b.chains, set.chains(link, d, counted)...)
	}
	return slices.Concat(b.chains, relatedChains(d), d.generation.marker())
}

func (b *aclBuilder) addChain(name string, rules ...[][]expr.Any) {
	b.chains = append(b.chains, chainRules{&nftables.Chain{Name: name}, slices.Concat(rules...)})
}

func (b *aclBuilder) addBaseChain(name string, hook *nftables.ChainHook, priority nftables.ChainPriority, rules ...[][]expr.Any) {
	b.chains = append(b.chains, chainRules{baseChain(name, hook, priority), slices.Concat(rules...)})
}

// attachedLinks returns the names of the attached interfaces, which follow the overlay interface in tunnels.
func (b *aclBuilder) attachedLinks() []string { return b.desired.tunnels(b.link)[1:] }

// track adds the chains that only keep conntrack on for the tunnels, and mark midstream entries.
func (b *aclBuilder) track() {
	tunnels := b.desired.tunnels(b.link)
	b.addBaseChain("arriving", nftables.ChainHookPrerouting, b.early, onEach(tunnels, matchInput, b.desired.markMidstream()))
	b.addBaseChain("leaving", nftables.ChainHookPostrouting, b.late, onEach(tunnels, matchOutput, b.desired.markMidstream()))
}

// addRequestChains adds the chain name, which sends requests on to the chain target, and accepts replies. The rules in
// cached come first, and accept the flows with a cached verdict.
//
// Two kinds of TCP segment count as requests whatever their direction is. One is a SYN, because an entry may outlive its
// connection. The other is any segment of a midstream entry, whose direction does not show the initiator.
// The rules in first run before the check for a midstream entry, so that they can mark the entry or accept the segment.
func (b *aclBuilder) addRequestChains(name string, cached, first [][]expr.Any, target string) {
	b.addChain(name,
		cached,
		oneRule(matchTCP(), jumpTo(name+"-tcp")),
		b.desired.acceptUnlessParentDenied(matchReply()),
		oneRule(goTo(target)))
	b.addChain(name+"-tcp", oneRule(matchTCPFlags(tcpSYN|tcpACK, tcpSYN), goTo(target)), first, b.desired.ifMidstream(goTo(target)))
}

// inbound applies the rules for the connections that other sites open. A connection whose initiator is unknown counts
// as such a connection.
func (b *aclBuilder) inbound() {
	cached := b.desired.acceptCached(inboundVerdict, 0)
	mark := oneRule(b.desired.markMidstream())
	// After a failover, this gateway may lack the entries of some outbound connections. The rules in pickUp recognise
	// those connections by their ports, so that they do not count as inbound.
	pickUp := b.desired.pickUpRules()

	// The requests come out of the overlay. The two base chains also lead to the chains that attached adds.
	b.addBaseChain("arriving", nftables.ChainHookPrerouting, b.early,
		oneRule(matchInput(b.link), goTo("from-mesh")),
		onEach(b.attachedLinks(), matchInput, goTo("from-attached")))
	b.addRequestChains("from-mesh", cached, slices.Concat(pickUp.arriving, mark), meshRules)

	// The replies go into the overlay. A request in that direction is left to the chains that outbound adds.
	b.addBaseChain("leaving", nftables.ChainHookPostrouting, b.late,
		oneRule(matchOutput(b.link), goTo("to-mesh")),
		onEach(b.attachedLinks(), matchOutput, goTo("to-attached-initiator")))
	b.addChain("to-mesh",
		pickUp.unanswered,
		cached,
		oneRule(matchTCP(), jumpTo("to-mesh-tcp")),
		b.desired.acceptUnlessParentDenied(matchRequest()),
		oneRule(matchReply(), goTo(replies.chainName(meshRules))))
	b.addChain("to-mesh-tcp", pickUp.leaving, mark, b.desired.ifMidstream(goTo(replies.chainName(meshRules))))
}

// outbound applies the rules for the connections that this site opens.
func (b *aclBuilder) outbound() {
	if len(b.desired.Policy.OutboundRules) == 0 {
		return
	}
	cached := b.desired.acceptCached(outboundVerdict, 0)
	b.addBaseChain("outbound-hook", nftables.ChainHookPostrouting, b.late, oneRule(matchOutput(b.link), goTo("outbound-requests")))
	b.addChain("outbound-requests", cached, oneRule(matchReply(), accept()), oneRule(goTo(outboundRules)))
	b.addBaseChain("outbound-replies-hook", nftables.ChainHookPrerouting, b.early,
		oneRule(matchInput(b.link), goTo("outbound-replies")))
	b.addChain("outbound-replies", cached, oneRule(matchReply(), goTo(replies.chainName(outboundRules))))
}

// attached applies the rules for the connections from and to attached peers. The other end decides which list applies:
//   - A connection within this site gets siteRules.
//   - A connection to another site is allowed here, because the gateway of that site applies its own ACL.
//     If the ACL has clientRules (policy.Filter.FromClients), that list decides instead.
//   - A connection from another site gets meshRules. It may arrive through another gateway of this site, so the rules
//     recognise it by its address and not by its interface.
//   - A host tunnel may lead to another site, whose gateway then does not see the connection. So at a gateway with host
//     tunnels, siteRules also decide the connections to the networks of other sites (policy.Filter.BesideMesh).
//
// A segment whose initiator is unknown is a request in both directions, so its entry never uses the cache.
func (b *aclBuilder) attached() {
	links := b.attachedLinks()
	if len(links) == 0 {
		return
	}
	// These chains choose the list of rules by the other end of the connection: another site, or this site.
	for _, v := range views {
		leavingSite := allowChain(siteRules)
		if b.desired.Policy.FromClients != nil {
			leavingSite = v.chainName(clientRules)
		}
		var toOtherSite, fromOtherSite [][]expr.Any
		for _, p := range b.desired.OtherSites {
			toOtherSite = append(toOtherSite, slices.Concat(matchAddress(p, v.responder), goTo(leavingSite)))
			fromOtherSite = append(fromOtherSite, slices.Concat(matchAddress(p, v.initiator), goTo(v.chainName(meshRules))))
		}
		toSiteRules := goTo(v.chainName(siteRules))
		var besideMesh [][]expr.Any
		for _, p := range b.desired.Policy.SitesBesideMesh() {
			besideMesh = append(besideMesh, slices.Concat(matchAddress(p, v.responder), toSiteRules))
		}
		b.addChain(v.chainName("opened-by-attached"), b.fromIsolated(v, toSiteRules), besideMesh, toOtherSite, oneRule(toSiteRules))
		b.addChain(v.chainName("opened-to-attached"), besideMesh, fromOtherSite, oneRule(toSiteRules))
	}

	// An attached peer is the initiator. The base chains that inbound adds lead to these chains.
	mark := oneRule(b.desired.markMidstream())
	cached := b.desired.acceptCached(siteVerdict, hostnet.LabelMidstream)
	b.addRequestChains("from-attached", cached, mark, "opened-by-attached")
	b.addChain("to-attached-initiator",
		mark,
		cached,
		b.desired.acceptUnlessParentDenied(matchRequest()),
		oneRule(matchReply(), goTo(replies.chainName("opened-by-attached"))))

	// An attached peer is the responder. A flow between two tunnels has already been through the rules at the interface of
	// its initiator, so these chains accept replies into a tunnel, and packets out of the overlay.
	tunnels := b.desired.tunnels(b.link)
	cached = slices.Concat(cached, b.desired.acceptCached(inboundVerdict, hostnet.LabelMidstream))
	b.addRequestChains("to-attached", cached, nil, "opened-to-attached")
	b.addChain("from-attached-responder",
		cached,
		onEach(tunnels, matchOutput, accept()),
		oneRule(matchReply(), goTo(replies.chainName("opened-to-attached"))))
	fromResponder := onEach(links, matchInput, goTo("from-attached-responder"))
	toResponder := onEach(links, matchOutput, goTo("to-attached"))
	b.addBaseChain("forward-attached", nftables.ChainHookForward, b.early,
		fromResponder, oneRule(matchInput(b.link), accept()), toResponder)
	b.addBaseChain("input-attached", nftables.ChainHookInput, b.early, fromResponder)
	b.addBaseChain("output-attached", nftables.ChainHookOutput, b.early, toResponder)
}

// fromIsolated returns the rules that give a verdict to the connections from isolated host tunnels. These connections never
// enter the overlay, so no other gateway filters them.
func (b *aclBuilder) fromIsolated(v view, verdict []expr.Any) (rules [][]expr.Any) {
	matchInitiatorLink := matchOutput
	if v == requests {
		matchInitiatorLink = matchInput
	}
	for _, a := range b.desired.Attached {
		if a.Host.Isolated {
			rules = append(rules, slices.Concat(matchInitiatorLink(a.Link), verdict))
		}
	}
	return rules
}

// public applies policy.Filter.Public, which closes the public addresses of an exit to the users of that exit.
// The ports that the host forwards for the whole internet stay open (the "reflected" ports of port_forward_linux.go).
// So do the connections that DNAT has translated.
func (b *aclBuilder) public() {
	if b.desired.Policy.Public == nil {
		return
	}
	exempt := slices.Concat(b.desired.acceptCached(publicVerdict, 0), oneRule(matchStatus(ctDestinationNAT, true), accept()))
	var arriving, leaving [][]expr.Any
	// apply adds the chains that send the packets of some links to the list of rules named set.
	apply := func(set string, links []string) {
		for _, v := range views {
			var reflected [][]expr.Any
			for _, p := range b.desired.reflected {
				reflected = append(reflected, slices.Concat(p.match(v), accept()))
			}
			b.addChain(v.chainName(set+"-ports"), reflected, oneRule(goTo(v.chainName(set))))
		}
		b.addRequestChains(set+"-requests", exempt, nil, set+"-ports")
		b.addChain(set+"-replies", exempt, oneRule(matchReply(), goTo(replies.chainName(set+"-ports"))))
		arriving = append(arriving, onEach(links, matchInput, goTo(set+"-requests"))...)
		leaving = append(leaving, onEach(links, matchOutput, goTo(set+"-replies"))...)
	}
	apply(publicRules, []string{b.link})
	if links := b.attachedLinks(); len(links) > 0 {
		apply(publicSiteRules, links)
	}
	b.addBaseChain("public-hook", nftables.ChainHookPrerouting, beforeForeignDNAT, arriving)
	b.addBaseChain("public-replies-hook", nftables.ChainHookPostrouting, b.late, leaving)

	// While another program has flushed the NAT rules, a packet for a reflected port would reach a service of this host
	// instead. These chains drop the first packet of such a connection.
	var untranslated [][]expr.Any
	for _, p := range b.desired.reflected {
		if p.translates() {
			untranslated = append(untranslated, slices.Concat(p.match(requests), withVerdict(expr.VerdictDrop)))
		}
	}
	b.addChain("public-untranslated", untranslated)
	b.addBaseChain("public-input", nftables.ChainHookInput, *nftables.ChainPriorityMangle,
		onEach(b.desired.tunnels(b.link), matchInput, matchStatus(ctConfirmed|ctDestinationNAT, false), jumpTo("public-untranslated")))
}
