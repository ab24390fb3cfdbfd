package fw

import (
	"cmp"
	"encoding/binary"
	"math"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

// The users of an exit should reach the ports that its host forwards for the whole internet, such as a published port of
// a container. But their packets arrive through a tunnel, and most DNAT and filter rules name the uplink.
// So this file evaluates the foreign rules for a packet from the uplink, and our table repeats the resulting DNAT for the
// tunnels. Routers call that NAT reflection. Only a port that is certainly open to every source is reflected.

// ForwardsPort reports whether NAT reflection applies to a connection out of the overlay. It may return ErrClosed.
func (f *Firewall) ForwardsPort(flow policy.Flow) (bool, error) {
	f.lock()
	defer f.unlock()
	if f.closed {
		return false, ErrClosed
	}
	return slices.ContainsFunc(f.foreignNAT.reflected, func(p portForward) bool {
		return p.Protocol == flow.Protocol && p.Public == flow.To && p.Low <= flow.Port && flow.Port <= p.High
	}), nil
}

// maxPortRanges bounds the port ranges of one address and protocol that are evaluated. Higher ports stay closed.
const maxPortRanges = 1024

// uplinkForwards returns the ports of an exit's public addresses that foreign rules forward and admit for every source.
// It considers only the public addresses that this host has itself, because the rules of a NAT router in front of the host
// are unknown. A public address is evaluated for the uplink that has the address. If there is only one uplink, the public
// addresses on other interfaces are evaluated for that uplink too.
func (r foreignRules) uplinkForwards(d Desired) (all []portForward) {
	uplinks := slices.DeleteFunc(slices.Clone(d.Networks), func(n Network) bool { return !slices.Contains(d.Exit.Uplinks, n.Link) })
	public := d.Policy.PublicAddresses()
	for _, own := range d.Addresses {
		for _, n := range uplinks {
			arrivesHere := own.Link == n.Link || len(uplinks) == 1
			if arrivesHere && slices.Contains(public, own.Prefix) {
				all = append(all, r.forwardsAt(d, n, policy.TCP, own.Prefix.Addr())...)
				all = append(all, r.forwardsAt(d, n, policy.UDP, own.Prefix.Addr())...)
			}
		}
	}
	return all
}

// forwardsAt returns the port forwards of one public address and protocol. It goes through the ports in ascending ranges:
// openTarget evaluates the first port that remains, and ends the range where the rules may give another result.
func (r foreignRules) forwardsAt(d Desired, uplink Network, protocol policy.Protocol, public netip.Addr) (all []portForward) {
	var ports portRange
	for range maxPortRanges {
		if ports.high == math.MaxUint16 {
			break
		}
		ports = portRange{ports.high + 1, math.MaxUint16}
		to := r.openTarget(d, uplink, protocol, public, &ports)
		switch last := len(all) - 1; {
		case !to.IsValid(): // the ports stay closed
		case last >= 0 && all[last].To == to && all[last].High+1 == ports.low: // the range continues the previous forward
			all[last].High = ports.high
		default:
			all = append(all, portForward{protocol, public, ports.low, ports.high, to})
		}
	}
	return all
}

// openTarget returns the destination to which DNAT forwards the port ports.low of a public address. Port 0 in the result
// means that DNAT keeps the port. openTarget narrows ports to the range for which the result holds.
//
// The result is the zero value unless every source of the internet certainly reaches that destination: exactly one DNAT
// rule must match, with a constant target, and no filter may drop the packet.
func (r foreignRules) openTarget(d Desired, uplink Network, protocol policy.Protocol, public netip.Addr, ports *portRange) netip.AddrPort {
	before := packetTo(uplink, protocol, netip.AddrPortFrom(public, ports.low), ports)
	found := r.dnatRules(before)
	if len(found) != 1 || !found[0].certain {
		return netip.AddrPort{}
	}
	onUplink := func(s Subnet) bool { return s.Link == uplink.Link && s.Prefix.Addr().Is4() == public.Is4() }
	var primary netip.Addr // the first address of the uplink, to which REDIRECT leads
	if i := slices.IndexFunc(d.Addresses, onUplink); i >= 0 {
		primary = d.Addresses[i].Prefix.Addr()
	}
	to := found[0].target(public, primary).destination(ports)
	if !to.Addr().IsGlobalUnicast() || to.Addr().Is4() != public.Is4() {
		return netip.AddrPort{}
	}

	// The filters after DNAT see the new destination, and the outgoing interface if only one interface is connected to it.
	host := cidr.Host(to.Addr())
	after := packetTo(uplink, protocol, netip.AddrPortFrom(to.Addr(), cmp.Or(to.Port(), ports.low)), ports)
	after.translated = true
	after.forwarded = !slices.ContainsFunc(d.Addresses, func(s Subnet) bool { return s.Prefix == host })
	connected := slices.DeleteFunc(slices.Clone(d.Networks), func(n Network) bool { return !cidr.CoveredBy(host, n.Subnets) })
	if after.forwarded && len(connected) == 1 {
		after.out = connected[0].Link
		after.outIndex = uint32(connected[0].Index)
	}
	// The host forwards the packets of an uplink in RepliesOnly only because of the exit. From there, our own table forwards
	// no new connection.
	droppedByUs := after.forwarded && slices.ContainsFunc(d.Exit.RepliesOnly, onUplink)
	if droppedByUs || !r.filters.admit(before, after) {
		return netip.AddrPort{}
	}
	return to
}

// beforeForeignDNAT precedes the DNAT chains of iptables (-100) and of firewalld (-90), which may have another
// destination for packets that do not come from the uplink.
const beforeForeignDNAT = -105

// match matches the packets for the forwarded ports before DNAT, or with the view replies, the replies from those ports.
func (p portForward) match(v view) []expr.Any {
	return v.matchRule(policy.Rule{Protocol: p.Protocol, Low: p.Low, High: p.High, To: policy.Who{Prefix: cidr.Host(p.Public)}})
}

// translates reports whether DNAT changes the address or the port of the packets.
func (p portForward) translates() bool {
	targetInRange := p.Low <= p.To.Port() && p.To.Port() <= p.High
	keepsPort := p.To.Port() == 0 || targetInRange
	return p.To.Addr() != p.Public || !keepsPort
}

// reflectionChains returns the chains that do the DNAT of d.reflected for the packets from the tunnels.
func reflectionChains(link string, d Desired) []chainRules {
	if len(d.reflected) == 0 {
		return nil
	}
	forwards := chainRules{chain: &nftables.Chain{Name: "reflection"}}
	for _, p := range d.reflected {
		rule := append(p.match(requests), &expr.Immediate{Register: 1, Data: p.To.Addr().AsSlice()})
		nat := &expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(familyOf(cidr.Host(p.Public))), RegAddrMin: 1}
		if p.To.Port() != 0 {
			rule = append(rule, &expr.Immediate{Register: 2, Data: binary.BigEndian.AppendUint16(nil, p.To.Port())})
			nat.RegProtoMin = 2
		}
		forwards.rules = append(forwards.rules, append(rule, nat))
	}
	base := chainRules{chain: baseChain("reflection-hook", nftables.ChainHookPrerouting, beforeForeignDNAT)}
	base.chain.Type = nftables.ChainTypeNAT
	for _, l := range d.meshTunnels(link) {
		base.rules = append(base.rules, slices.Concat(matchInput(l), jumpTo(forwards.chain.Name)))
	}
	return []chainRules{base, forwards}
}

// packetTo returns the first packet of a connection that arrives from n.
func packetTo(n Network, protocol policy.Protocol, to netip.AddrPort, ports *portRange) packet {
	p := packet{family: familyOf(cidr.Host(to.Addr())), in: n.Link, inIndex: uint32(n.Index), to: to.Addr(), ports: ports}
	switch protocol {
	case policy.TCP:
		p.tcpPort = to.Port()
	case policy.UDP:
		p.udpPort = to.Port()
	}
	return p
}
