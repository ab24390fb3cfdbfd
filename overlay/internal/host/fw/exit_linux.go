package fw

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

// This file has the rules for both ends of an exit: the exit node, which forwards connections from the mesh to the
// internet, and its client, which sends its connections to the internet through the mesh.

// exitChains returns the chains of an exit node. Chain "internet" lets only the destinations in e.Internet pass, and
// chain "from-uplink" only replies. toInternet are the last rules before the drop of the chains "inbound" and
// "attached", and jumps are rules of the forward chain.
func exitChains(e Exit) (toInternet, jumps [][]expr.Any, chains []chainRules) {
	if len(e.Uplinks) == 0 {
		return nil, nil, nil
	}
	internet := restrictTo("internet", nil, e.Internet, nil)
	replies := restrictTo("from-uplink", nil, nil, [][]expr.Any{slices.Concat(matchReply(), withVerdict(expr.VerdictReturn))})
	for _, uplink := range e.Uplinks {
		toInternet = append(toInternet, slices.Concat(matchOutput(uplink), goTo(internet.chain.Name)))
	}
	for _, s := range e.RepliesOnly {
		jumps = append(jumps, slices.Concat(matchInput(s.Link), matchFamily(familyOf(s.Prefix)), jumpTo(replies.chain.Name)))
	}
	return toInternet, jumps, []chainRules{internet, replies}
}

// Chain exitOffered counts the packets that our rules have accepted, and chain exitPassed counts the packets that have
// passed every rule of the host. An exit counts the packets for the internet, and its client counts the replies.
const (
	exitOffered = "exit-offered"
	exitPassed  = "exit-passed"
)

// notInternet returns the addresses that exitCounters leaves out.
func (d Desired) notInternet() []netip.Prefix {
	if d.ExitClient.Enabled {
		return d.ExitClient.Local
	}
	return d.Prefixes // a LAN may be on the uplink
}

// exitCounters returns chain exitOffered or exitPassed, with a counter for each IP version. These counters leave out the
// packets whose address in field is in except. field does not change the positions of the counters, so a caller that only
// reads them may pass either field.
func exitCounters(name string, except []netip.Prefix, field addressField) countingChain[ipVersion] {
	c := newCountingChain[ipVersion](&nftables.Chain{Name: name})
	for _, p := range except {
		c.addUnnamed(matchAddress(p, field), countAndReturn())
	}
	for _, v := range ipVersions {
		c.add(v, matchFamily(v.family), count())
	}
	return c
}

// exitCounterChains returns the chains exitOffered and exitPassed with their base chains. At an exit node they count the
// packets from a tunnel to an uplink, and at a client the packets that come from the internet out of the overlay.
func exitCounterChains(link string, d Desired) (chains []chainRules) {
	var matches [][]expr.Any
	for _, in := range d.meshTunnels(link) {
		for _, out := range d.Exit.Uplinks {
			matches = append(matches, slices.Concat(matchInput(in), matchOutput(out)))
		}
	}
	field := destination
	firstHook := nftables.ChainHookForward
	if d.ExitClient.Enabled {
		matches = [][]expr.Any{matchInput(link)}
		field = source
		firstHook = nftables.ChainHookPrerouting // before the reverse path filters
	}
	if len(matches) == 0 {
		return nil
	}
	add := func(name string, hook *nftables.ChainHook, priority nftables.ChainPriority) {
		base := chainRules{chain: baseChain(name+"-hook", hook, priority)}
		for _, match := range matches {
			base.rules = append(base.rules, slices.Concat(match, jumpTo(name)))
		}
		chains = append(chains, base, exitCounters(name, d.notInternet(), field).chainRules)
	}
	add(exitOffered, firstHook, *nftables.ChainPriorityMangle+1)
	add(exitPassed, nftables.ChainHookPostrouting, afterAll)
	return chains
}

// ExitTransit returns Offered and Passed of the IPv4 and IPv6 packets that exitCounters counts. They are zero without
// Desired.Exit and Desired.ExitClient, and if the table cannot be read.
func (f *Firewall) ExitTransit() (out [2]Direction) {
	f.lock()
	defer f.unlock()
	offered, offeredErr := exitCounters(exitOffered, f.notInternet, destination).read(f)
	passed, passedErr := exitCounters(exitPassed, f.notInternet, destination).read(f)
	if offeredErr != nil || passedErr != nil {
		return out
	}
	for i, v := range ipVersions {
		out[i] = Direction{Offered: int64(offered[v]), Passed: int64(passed[v])}
	}
	return out
}

// BlocksExit reports whether foreign forward chains certainly drop every new connection from the overlay to the internet,
// on each of the default routes in uplinks. It returns false if there is no such route, or if the rules cannot be read.
func (f *Firewall) BlocksExit(uplinks []hostnet.HostRoute) bool {
	f.lock()
	defer f.unlock()
	c, err := f.conn()
	if err != nil {
		return false
	}
	chains, err := c.ListChains()
	if err != nil {
		return false
	}
	rules, _ := f.readForeignRules(c, chains)
	for _, r := range uplinks {
		p := packet{family: familyOf(r.Prefix), in: f.link, inIndex: indexOf(f.link), out: r.Interface, outIndex: indexOf(r.Interface)}
		drops := func(c foreignChain) bool {
			o := c.rules.evaluate(c.base, p)
			return c.sees(p) && o.drop && !o.mayAccept && len(c.rules.errs) == 0
		}
		if !slices.ContainsFunc(rules.forward, drops) {
			return false
		}
	}
	return len(uplinks) > 0
}

// exitClientChains returns the chains of an exit's client. A connection that came in by an uplink, as through a forwarded
// port, must be answered on that uplink and not through the exit. Chain "exit-replies" therefore gives hostnet.ReplyMark
// to its replies. The packets from the uplink need the mark too, for the reverse path filter.
//
// The direction of a conntrack entry does not prove who has opened the connection. So a reply gets the mark only if its
// entry has hostnet.MarkInbound, or has no mark and was translated by DNAT.
func exitClientChains(link string, c ExitClient) []chainRules {
	if !c.Enabled {
		return nil
	}
	mark := setPacketMark(hostnet.ReplyMark)
	inbound := exitInboundChain(c)
	replies := chainRules{chain: baseChain("exit-replies", nftables.ChainHookPrerouting, *nftables.ChainPriorityFilter), rules: [][]expr.Any{
		slices.Concat(matchInput(link), withVerdict(expr.VerdictAccept)),
		slices.Concat(matchStatus(ctConfirmed, false), jumpTo(inbound.chain.Name)),
		slices.Concat(matchReply(), matchConnMark(hostnet.MarkInbound), mark),
		slices.Concat(matchReply(), matchConnMark(0), matchStatus(ctDestinationNAT, true), mark),
	}}
	for _, uplink := range c.Uplinks {
		replies.rules = append(replies.rules, slices.Concat(matchInput(uplink), mark))
	}
	return slices.Concat(exitErrorChains(link, c), reversePathChains(link, c), []chainRules{inbound, replies})
}

// reversePathChains returns the chains that give hostnet.FromExitMark to the packets that come from the internet out of
// the overlay. They run before the table raw, which is the first place where a firewall may have a reverse path filter.
func reversePathChains(link string, c ExitClient) []chainRules {
	mark := chainRules{chain: &nftables.Chain{Name: "from-exit"}}
	for _, p := range c.Local {
		mark.rules = append(mark.rules, slices.Concat(matchAddress(p, source), withVerdict(expr.VerdictReturn)))
	}
	mark.rules = append(mark.rules, setPacketMark(hostnet.FromExitMark))
	base := chainRules{chain: baseChain("from-exit-hook", nftables.ChainHookPrerouting, *nftables.ChainPriorityRaw-1), rules: [][]expr.Any{
		slices.Concat(matchInput(link), jumpTo(mark.chain.Name)),
	}}
	return []chainRules{base, mark}
}

// loadPacketMark puts (mark & mask) ^ xor into register 1.
func loadPacketMark(mask, xor uint32) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: hostOrder(mask), Xor: hostOrder(xor)},
	}
}

func matchPacketMark(mark uint32) []expr.Any {
	return append(loadPacketMark(hostnet.MarkMask, 0), &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: hostOrder(mark)})
}

func setPacketMark(mark uint32) []expr.Any {
	return append(loadPacketMark(^hostnet.MarkMask, mark), &expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: 1})
}

// lastSystemPort is the highest of the system ports, from which no client picks its source port (RFC 6335, section 6).
const lastSystemPort = 1023

// exitInboundChain returns the chain for the first packet of a conntrack entry. It sets hostnet.MarkInbound if the packet
// comes from the internet and opens a connection: a SYN, an ICMP request, or a datagram from a client port to a system
// port. A TCP segment without SYN or another datagram may come from the server of a connection that is older than the entry.
func exitInboundChain(c ExitClient) chainRules {
	inbound := chainRules{chain: &nftables.Chain{Name: "exit-inbound"}}
	for _, p := range slices.Concat(c.Local, c.Senders) {
		inbound.rules = append(inbound.rules, slices.Concat(matchAddress(p, source), withVerdict(expr.VerdictReturn)))
	}
	for _, opens := range [][]expr.Any{
		slices.Concat(matchTCP(), matchTCPFlags(tcpSYN|tcpACK, tcpSYN)),
		requests.matchRule(policy.Rule{Protocol: policy.ICMP}), // only an ICMP request creates an entry
		requests.matchRule(policy.Rule{Protocol: policy.ICMPv6}),
		slices.Concat(requests.matchRule(policy.Rule{Protocol: policy.UDP, Low: 1, High: lastSystemPort}),
			comparePort(sourcePort, expr.CmpOpGt, lastSystemPort)),
	} {
		inbound.rules = append(inbound.rules, slices.Concat(opens, setConnMark(hostnet.MarkInbound)))
	}
	// This mark keeps hostnet.ReplyMark from the replies of an entry whose initiator is unknown, also after DNAT.
	inbound.rules = append(inbound.rules, slices.Concat(matchMidstreamStart(), setConnMark(hostnet.MarkMidstream)))
	return inbound
}

// The offsets of the quoted packet's destination in an ICMP error (RFC 792) and in an ICMPv6 error (RFC 4443).
const (
	quotedDestination4 = 8 + 16
	quotedDestination6 = 8 + 24
)

// exitErrorChains drop this host's ICMP errors about replies that came through the exit. Such an error would take the
// uplink, and show the server the public address of the site and a part of the packet. The rules recognise the error by
// the packet that it quotes, whose destination is in c.Senders.
func exitErrorChains(link string, c ExitClient) []chainRules {
	local := restrictTo("exit-error", []string{link}, c.Local, nil)
	output := chainRules{chain: baseChain("exit-errors", nftables.ChainHookOutput, *nftables.ChainPriorityFilter), rules: [][]expr.Any{
		slices.Concat(matchReply(), withVerdict(expr.VerdictAccept)),
	}}
	for _, p := range c.Senders {
		protocol := byte(unix.IPPROTO_ICMP)
		offset := uint32(quotedDestination4)
		if p.Addr().Is6() {
			protocol = unix.IPPROTO_ICMPV6
			offset = quotedDestination6
		}
		loadQuoted := []expr.Any{loadTransport(offset, uint32(p.Addr().BitLen()/8))}
		output.rules = append(output.rules,
			slices.Concat(matchProtocol(protocol), matchRelated(), loadQuoted, matchPrefix(p), jumpTo(local.chain.Name)))
	}
	return []chainRules{local, output}
}
