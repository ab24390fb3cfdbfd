package fw

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
)

// xtMatch evaluates the iptables matches that have no nftables form.
func (m *matcher) xtMatch(e *expr.Match) matchResult {
	switch info := e.Info.(type) {
	case *xt.Unknown:
		if e.Name == "mark" && m.traversal.p.unmarked {
			return xtMarkOfUnmarked(*info)
		}
		ranges := multiportRanges(e)
		if port := max(m.traversal.p.tcp, m.traversal.p.udp); port != 0 && len(ranges) > 0 {
			return matchIf(slices.ContainsFunc(ranges, func(r [2]uint16) bool { return r[0] <= port && port <= r[1] }))
		}
	case *xt.Udp:
		if m.traversal.p.ports != nil && info.SrcPorts != [2]uint16{0, math.MaxUint16} {
			return unknownMatch
		}
		if port := m.traversal.p.udp; port != 0 {
			return matchIf((info.SrcPorts[0] <= port && port <= info.SrcPorts[1]) == (info.InvFlags&xt.UdpInvSrcPorts == 0) &&
				(info.DstPorts[0] <= port && port <= info.DstPorts[1]) == (info.InvFlags&xt.UdpInvDestPorts == 0))
		}
	case *xt.Tcp:
		known := info.SrcPorts == [2]uint16{0, math.MaxUint16} && info.Option == 0 && info.InvFlags&^xt.TcpInvFlags == 0
		if port := m.traversal.p.tcp; port != 0 && known {
			matchesSYN := (info.FlagsMask&tcpSYN == info.FlagsCmp) == (info.InvFlags == 0)
			return matchIf(matchesSYN && info.DstPorts[0] <= port && port <= info.DstPorts[1])
		}
	case *xt.AddrTypeV1:
		if p := m.traversal.p; (p.udp != 0 || p.tcp != 0) && p.to.IsValid() && !p.forwarded && info.Source == 0 && info.Flags == 0 { // the packet is for this host
			return matchIf(info.Dest&uint16(xt.AddrTypeLocal) != 0)
		}
	case *xt.Comment:
		return certainMatch
	case *xt.ConntrackMtinfo1:
		return m.traversal.p.xtConntrack(info.ConntrackMtinfoBase, uint16(info.StateMask))
	case *xt.ConntrackMtinfo2:
		return m.traversal.p.xtConntrack(info.ConntrackMtinfoBase, info.StateMask)
	case *xt.ConntrackMtinfo3:
		return m.traversal.p.xtConntrack(info.ConntrackMtinfoBase, info.StateMask)
	}
	if e.Name == "comment" {
		return certainMatch
	}
	return unknownMatch
}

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
		if data[flagsAt+i] != 0 {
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

func (p packet) xtConntrack(info xt.ConntrackMtinfoBase, states uint16) matchResult {
	if info.MatchFlags&^uint16(xt.ConntrackStateAlias) != uint16(xt.ConntrackState) {
		return unknownMatch
	}
	a := matchIf(states&conntrackNew != 0 || p.translated && states&conntrackDNAT != 0)
	if info.InvertFlags&uint16(xt.ConntrackState) != 0 {
		return a.inverted()
	}
	return a
}

// xtMarkOfUnmarked evaluates a mark match for a packet without a mark. info is struct xt_mark_mtinfo1 (xt_mark.h):
// mark and mask, 32 bits each, and a byte that inverts the match.
func xtMarkOfUnmarked(info []byte) matchResult {
	if len(info) < 9 {
		return unknownMatch
	}
	a := matchIf(binary.NativeEndian.Uint32(info) == 0)
	if info[8] != 0 {
		return a.inverted()
	}
	return a
}
