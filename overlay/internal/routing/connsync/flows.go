package connsync

import (
	"cmp"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// tracked converts a conntrack entry to the form in which it is sent and stored. Only UDP flows have Replied.
func tracked(f hostnet.Flow) peerapi.TrackedFlow {
	return peerapi.TrackedFlow{
		From: f.From, To: f.To, TCP: f.TCP, Seconds: uint32(f.Timeout / time.Second), Replied: !f.TCP && !f.Unreplied,
		Parent: peerapi.TrackedParent(f.Parent),
	}
}

// entryFor returns the conntrack entry for a received or stored flow. The entry has the NAT of Config.Map, and lasts
// for timeout at most.
func (s *Service) entryFor(f peerapi.TrackedFlow, timeout time.Duration) hostnet.Flow {
	flow := hostnet.Flow{
		From:      f.From,
		To:        f.To,
		TCP:       f.TCP,
		Unreplied: !f.TCP && !f.Replied,
		Timeout:   min(time.Duration(f.Seconds)*time.Second, timeout),
	}
	sameFamily := func(a netip.AddrPort) bool { return a.Addr().BitLen() == f.From.Addr().BitLen() }
	if sameFamily(f.Parent.From) && sameFamily(f.Parent.To) {
		flow.Parent = hostnet.Parent(f.Parent)
	}
	if mapped := s.cfg.Map.ToMesh(f.From.Addr()); mapped != f.From.Addr() {
		flow.NATFrom = mapped
	}
	if mapped := s.cfg.Map.ToLAN(f.To.Addr()); mapped != f.To.Addr() {
		flow.NATTo = mapped
	}
	return flow
}

// needed reports whether a flow is worth copying. local is the grant of the gateway that would get the copy.
// The flow must meet three conditions:
//
//   - It runs between local and another site or an attached peer, in either direction.
//   - It has no other NAT than that of Config.Map.
//   - It shows which side has opened it. An entry that began in the middle of a connection (Midstream) does not.
func (s *Service) needed(f hostnet.Flow, local []netip.Prefix) bool {
	from, to := s.cfg.Map.ToMesh(f.From.Addr()), f.To.Addr()
	if f.Timeout < time.Second || from.Is4() != to.Is4() {
		return false
	}
	// NATFrom and NATTo are zero without a translation, so cmp.Or yields each address as it is after NAT.
	hasOtherNAT := f.NATPorts != [2]uint16{} ||
		from != cmp.Or(f.NATFrom, f.From.Addr()) ||
		s.cfg.Map.ToLAN(to) != cmp.Or(f.NATTo, to)
	if hasOtherNAT || f.Midstream {
		return false
	}
	return s.between(from, to, local) || s.between(to, from, local)
}

// asForwarded rewrites a flow that a NAT rule of the host has translated, such as a container's flow. The result is the flow
// as another gateway of the site would forward it: with the translated source and the original destination. Without
// such an entry, the ACL and the SNAT mode of that gateway would take the flow's packets for a new connection.
func (s *Service) asForwarded(f hostnet.Flow) hostnet.Flow {
	source := cmp.Or(f.NATFrom, f.From.Addr())
	hasOtherSourceNAT := f.NATFrom.IsValid() && source != s.cfg.Map.ToMesh(f.From.Addr())
	sourcePort := f.NATPorts[0] // 0 without a translation of ports
	if hasOtherSourceNAT || sourcePort != 0 {
		// From is a LAN address, which the other gateway maps back to the translated source.
		f.From = netip.AddrPortFrom(s.cfg.Map.ToLAN(source), cmp.Or(sourcePort, f.From.Port()))
	}
	f.NATPorts = [2]uint16{}
	if f.NATTo.IsValid() {
		// Of any destination NAT, keep only what Config.Map would do.
		f.NATTo = s.cfg.Map.ToLAN(f.To.Addr())
	}
	return f
}

// between reports whether near is in the local prefixes, and far is routed into the mesh, is reached through an exit
// node, or belongs to an attached peer.
func (s *Service) between(near, far netip.Addr, local []netip.Prefix) bool {
	if !cidr.CoveredBy(cidr.Host(near), local) {
		return false
	}
	return s.cfg.Routes.Routed(far) || s.cfg.Routes.Site().UsesExit(far) || s.cfg.Routes.Site().Locate(far).Kind == site.AttachedPeer
}
