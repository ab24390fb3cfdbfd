package fw

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
)

// xtMatch evaluates the iptables matches that have no nftables form, such as "-m multiport", for the first packet of a
// connection. The result is unknownMatch if xtMatch does not know the match, or if the match depends on an unknown
// property of the packet.
func (m *matcher) xtMatch(e *expr.Match) matchResult {
	p := m.traversal.packet
	allPorts := [2]uint16{0, math.MaxUint16}
	switch info := e.Info.(type) {
	case *xt.Unknown: // the library does not decode this match
		if e.Name == "mark" && p.unmarked {
			return xtMarkOfUnmarked(*info)
		}
		ranges := multiportRanges(e)
		if port := max(p.tcpPort, p.udpPort); port != 0 && len(ranges) > 0 {
			return matchIf(slices.ContainsFunc(ranges, func(r [2]uint16) bool { return inPortRange(port, r) }))
		}
	case *xt.Udp:
		if p.ports != nil && info.SrcPorts != allPorts { // the source port of a packet from the internet is unknown
			return unknownMatch
		}
		// Between two gateways, udpPort is the source port as well as the destination port.
		if p.udpPort != 0 {
			sourceInverted := info.InvFlags&xt.UdpInvSrcPorts != 0
			destinationInverted := info.InvFlags&xt.UdpInvDestPorts != 0
			sourceMatches := inPortRange(p.udpPort, info.SrcPorts) != sourceInverted
			destinationMatches := inPortRange(p.udpPort, info.DstPorts) != destinationInverted
			return matchIf(sourceMatches && destinationMatches)
		}
	case *xt.Tcp:
		// Only the destination port and the flags can be evaluated, and only the flags may be inverted.
		known := info.SrcPorts == allPorts && info.Option == 0 && info.InvFlags&^xt.TcpInvFlags == 0
		if p.tcpPort != 0 && known {
			flagsInverted := info.InvFlags != 0
			// The first packet has only the flag SYN.
			matchesSYN := (info.FlagsMask&tcpSYN == info.FlagsCmp) != flagsInverted
			return matchIf(matchesSYN && inPortRange(p.tcpPort, info.DstPorts))
		}
	case *xt.AddrTypeV1: // only "--dst-type" can be evaluated, and only for a packet to this host, whose type is LOCAL
		hasPort := p.udpPort != 0 || p.tcpPort != 0
		forThisHost := hasPort && p.to.IsValid() && !p.forwarded
		onlyDestinationType := info.Source == 0 && info.Flags == 0
		if forThisHost && onlyDestinationType {
			return matchIf(info.Dest&uint16(xt.AddrTypeLocal) != 0)
		}
	case *xt.Comment:
		return certainMatch
	case *xt.ConntrackMtinfo1:
		return p.xtConntrack(info.ConntrackMtinfoBase, uint16(info.StateMask))
	case *xt.ConntrackMtinfo2:
		return p.xtConntrack(info.ConntrackMtinfoBase, info.StateMask)
	case *xt.ConntrackMtinfo3:
		return p.xtConntrack(info.ConntrackMtinfoBase, info.StateMask)
	}
	if e.Name == "comment" {
		return certainMatch
	}
	return unknownMatch
}

// inPortRange reports whether a port lies between the two ports of r, inclusive.
func inPortRange(port uint16, r [2]uint16) bool { return r[0] <= port && port <= r[1] }

// multiportRanges returns the first and last ports of "-m multiport --dports", and nothing for any other match. Its
// data is struct xt_multiport_v1 (xt_multiport.h): the kind, a count, 15 ports, 15 flags for the ports that begin a range,
// and a byte that inverts the match.
func multiportRanges(e *expr.Match) (ranges [][2]uint16) {
	const (
		destinationPorts = 1
		maxPorts         = 15
		portsAt          = 2
		flagsAt          = portsAt + 2*maxPorts
		invertAt         = flagsAt + maxPorts
	)
	info, ok := e.Info.(*xt.Unknown)
	if !ok || e.Name != "multiport" || len(*info) <= invertAt {
		return nil
	}
	data := *info
	if data[0] != destinationPorts || data[invertAt] != 0 {
		return nil
	}
	for i := 0; i < min(int(data[1]), maxPorts); i++ {
		first := binary.NativeEndian.Uint16(data[portsAt+2*i:])
		if data[flagsAt+i] != 0 { // the next port ends the range
			i++
		}
		ranges = append(ranges, [2]uint16{first, binary.NativeEndian.Uint16(data[portsAt+2*i:])})
	}
	return ranges
}

// conntrackNew is XT_CONNTRACK_STATE_BIT(IP_CT_NEW) of xt_conntrack.h.
const conntrackNew = 1 << 3

// conntrackDNAT is XT_CONNTRACK_STATE_DNAT of xt_conntrack.h.
const conntrackDNAT = 1 << 7

// xtConntrack evaluates "-m conntrack --ctstate states" for the first packet of a connection. A match with any other
// option gives unknownMatch.
func (p packet) xtConntrack(info xt.ConntrackMtinfoBase, states uint16) matchResult {
	if info.MatchFlags&^uint16(xt.ConntrackStateAlias) != uint16(xt.ConntrackState) {
		return unknownMatch
	}
	matchesNew := states&conntrackNew != 0
	matchesDNAT := p.translated && states&conntrackDNAT != 0
	result := matchIf(matchesNew || matchesDNAT)
	if info.InvertFlags&uint16(xt.ConntrackState) != 0 {
		return result.inverted()
	}
	return result
}

// xtMarkOfUnmarked evaluates a mark match for a packet without a mark. info is struct xt_mark_mtinfo1 (xt_mark.h):
// mark and mask, 32 bits each, and a byte that inverts the match.
func xtMarkOfUnmarked(info []byte) matchResult {
	if len(info) < 9 {
		return unknownMatch
	}
	result := matchIf(binary.NativeEndian.Uint32(info) == 0)
	if info[8] != 0 {
		return result.inverted()
	}
	return result
}
