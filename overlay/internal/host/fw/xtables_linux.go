package fw

import (
	"encoding/binary"
	"math"

	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
)

// xtMatch decides about matches of iptables that have no nftables form.
func (m *matcher) xtMatch(e *expr.Match) answer {
	switch info := e.Info.(type) {
	case *xt.Unknown:
		if e.Name == "mark" && m.walk.p.unmarked {
			return noMark(*info)
		}
	case *xt.Udp:
		if port := m.walk.p.udp; port != 0 {
			return answerOf((info.SrcPorts[0] <= port && port <= info.SrcPorts[1]) == (info.InvFlags&xt.UdpInvSrcPorts == 0) &&
				(info.DstPorts[0] <= port && port <= info.DstPorts[1]) == (info.InvFlags&xt.UdpInvDestPorts == 0))
		}
	case *xt.Tcp:
		onlyDestination := info.SrcPorts == [2]uint16{0, math.MaxUint16} && info.Option == 0 && info.FlagsMask == 0 && info.InvFlags == 0
		if port := m.walk.p.tcp; port != 0 && onlyDestination {
			return answerOf(info.DstPorts[0] <= port && port <= info.DstPorts[1])
		}
	case *xt.AddrTypeV1:
		if p := m.walk.p; (p.udp != 0 || p.tcp != 0) && p.to.IsValid() && info.Source == 0 && info.Flags == 0 { // it is for this host
			return answerOf(info.Dest&uint16(xt.AddrTypeLocal) != 0)
		}
	case *xt.Comment:
		return yes
	case *xt.ConntrackMtinfo1:
		return conntrack(info.ConntrackMtinfoBase, uint16(info.StateMask))
	case *xt.ConntrackMtinfo2:
		return conntrack(info.ConntrackMtinfoBase, info.StateMask)
	case *xt.ConntrackMtinfo3:
		return conntrack(info.ConntrackMtinfoBase, info.StateMask)
	}
	if e.Name == "comment" {
		return yes
	}
	return perhaps
}

// conntrackNew is XT_CONNTRACK_STATE_BIT(IP_CT_NEW) of xt_conntrack.h.
const conntrackNew = 1 << 3

func conntrack(info xt.ConntrackMtinfoBase, states uint16) answer {
	if info.MatchFlags&^uint16(xt.ConntrackStateAlias) != uint16(xt.ConntrackState) {
		return perhaps
	}
	a := answerOf(states&conntrackNew != 0)
	if info.InvertFlags&uint16(xt.ConntrackState) != 0 {
		return a.inverted()
	}
	return a
}

// noMark decides about a match of marks for a packet without one. The data are struct
// xt_mark_mtinfo1 (xt_mark.h): mark and mask, 32 bits each, and a byte that inverts.
func noMark(info []byte) answer {
	if len(info) < 9 {
		return perhaps
	}
	a := answerOf(binary.NativeEndian.Uint32(info) == 0)
	if info[8] != 0 {
		return a.inverted()
	}
	return a
}
