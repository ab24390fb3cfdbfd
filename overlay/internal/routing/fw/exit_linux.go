package fw

import (
	"encoding/binary"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
)

// exitChains returns the chains of an exit. toInternet are the last rules before the drop of the chains "inbound" and
// "attached", and jumps are rules of the forward chain.
func exitChains(e Exit) (toInternet, jumps [][]expr.Any, chains []chainRules) {
	if len(e.Uplinks) == 0 {
		return nil, nil, nil
	}
	internet := restrictTo("internet", nil, e.Internet, nil)
	replies := restrictTo("from-uplink", nil, nil, [][]expr.Any{slices.Concat(matchReply(), decide(expr.VerdictReturn))})
	for _, uplink := range e.Uplinks {
		toInternet = append(toInternet, append(matchLink(expr.MetaKeyOIFNAME, uplink), &expr.Verdict{Kind: expr.VerdictGoto, Chain: internet.chain.Name}))
	}
	for _, s := range e.RepliesOnly {
		jumps = append(jumps, slices.Concat(matchLink(expr.MetaKeyIIFNAME, s.Link), matchFamily(familyOf(s.Prefix)), jumpTo(replies.chain.Name)))
	}
	return toInternet, jumps, []chainRules{internet, replies}
}

// exitClientChains keep the connections that came in by an uplink, as through a forwarded port, on that uplink. The
// incoming packets need the mark for the reverse path filter. An entry with a mark of the ACL may have begun with a
// packet from the exit, so its replies get no mark.
func exitClientChains(link string, c ExitClient) []chainRules {
	if !c.Enabled {
		return nil
	}
	mark := []expr.Any{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Bitwise{
			SourceRegister: 1, DestRegister: 1, Len: 4,
			Mask: binary.NativeEndian.AppendUint32(nil, ^hostnet.MarkMask), Xor: binary.NativeEndian.AppendUint32(nil, hostnet.ReplyMark),
		},
		&expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: 1},
	}
	replies := chainRules{chain: baseChain("exit-replies", nftables.ChainHookPrerouting, *nftables.ChainPriorityFilter), rules: [][]expr.Any{
		slices.Concat(matchLink(expr.MetaKeyIIFNAME, link), decide(expr.VerdictAccept)),
		slices.Concat(matchReply(), matchConnMark(0), mark),
	}}
	for _, uplink := range c.Uplinks {
		replies.rules = append(replies.rules, slices.Concat(matchLink(expr.MetaKeyIIFNAME, uplink), mark))
	}
	return append(exitErrorChains(link, c), replies)
}

// The offsets of the quoted packet's destination in an ICMP error (RFC 792) and in an ICMPv6 error (RFC 4443).
const quotedDestination4, quotedDestination6 = 8 + 16, 8 + 24

// exitErrorChains drop this host's ICMP errors about replies that came through the exit. They would take the uplink, and
// show the server the public address of the site and a part of the packet.
func exitErrorChains(link string, c ExitClient) []chainRules {
	local := restrictTo("exit-error", []string{link}, c.Local, nil)
	output := chainRules{chain: baseChain("exit-errors", nftables.ChainHookOutput, *nftables.ChainPriorityFilter), rules: [][]expr.Any{
		slices.Concat(matchReply(), decide(expr.VerdictAccept)),
	}}
	for _, p := range c.Senders {
		protocol, offset := byte(unix.IPPROTO_ICMP), uint32(quotedDestination4)
		if p.Addr().Is6() {
			protocol, offset = unix.IPPROTO_ICMPV6, quotedDestination6
		}
		output.rules = append(output.rules, slices.Concat([]expr.Any{
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{protocol}},
			&expr.Ct{Key: expr.CtKeySTATE, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, expr.CtStateBitRELATED)},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: uint32(p.Addr().BitLen() / 8)},
		}, matchPrefix(p), jumpTo(local.chain.Name)))
	}
	return []chainRules{local, output}
}
