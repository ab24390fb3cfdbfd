package fw

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

// The users of an exit reach the ports that its host forwards for the internet. Most DNAT rules name the uplink, so our
// table repeats them for the tunnels. Routers call that NAT reflection.

// ForwardsPort reports whether DNAT applies to a connection out of the overlay. It may return ErrUnknownForward.
func (f *Firewall) ForwardsPort(flow policy.Flow) (bool, error) {
	f.lock()
	defer f.unlock()
	to := netip.AddrPortFrom(flow.To, flow.Port)
	if slices.ContainsFunc(f.foreignNAT.reflected, func(p portForward) bool { return p.Protocol == flow.Protocol && p.From == to }) {
		return true, nil
	}
	c, err := f.conn()
	if err != nil {
		return false, err
	}
	chains, err := c.ListChains()
	if err != nil {
		return false, fmt.Errorf("list chains: %w", kernelError(err))
	}
	rules, _ := f.readForeignRules(c, chains)
	p := packetTo(Network{Link: f.link, Index: int(indexOf(f.link))}, flow.Protocol, to)
	p.from = flow.From
	found := rules.dnatRules(p)
	if slices.ContainsFunc(found, func(r dnatRule) bool { return r.certain }) {
		return true, nil
	}
	if len(found) > 0 && flow.Protocol.HasPorts() {
		return false, ErrUnknownForward
	}
	return false, nil
}

// maxReflected bounds the ports of one address that are evaluated.
const maxReflected = 256

// uplinkForwards returns the ports of an exit's public addresses that foreign rules forward for every source.
func (r foreignRules) uplinkForwards(d Desired) (all []portForward) {
	uplinks := slices.DeleteFunc(slices.Clone(d.Networks), func(n Network) bool { return !slices.Contains(d.Exit.Uplinks, n.Link) })
	for _, public := range d.Policy.PublicAddresses() {
		for _, n := range uplinks {
			// A point-to-point uplink has no subnet.
			if len(n.Subnets) == 0 || cidr.CoveredBy(public, n.Subnets) || len(uplinks) == 1 {
				all = append(all, r.forwardsAt(n, public.Addr())...)
			}
		}
	}
	return all
}

func (r foreignRules) forwardsAt(uplink Network, public netip.Addr) (all []portForward) {
	var ports []uint16
	for _, rule := range r.dnatRules(packetTo(uplink, 0, netip.AddrPortFrom(public, 0))) {
		ports = append(ports, rule.ports()...)
	}
	slices.Sort(ports)
	ports = slices.Compact(ports)
	for _, port := range ports[:min(len(ports), maxReflected)] {
		from := netip.AddrPortFrom(public, port)
		for _, protocol := range []policy.Protocol{policy.TCP, policy.UDP} {
			found := r.dnatRules(packetTo(uplink, protocol, from))
			if len(found) != 1 || !found[0].certain {
				continue
			}
			if to := found[0].target(); to.Addr().BitLen() == public.BitLen() {
				all = append(all, portForward{protocol, from, netip.AddrPortFrom(to.Addr(), cmp.Or(to.Port(), port))})
			}
		}
	}
	return all
}

// afterDestinationNAT follows the DNAT chains of iptables (-100) and of firewalld (-90).
const afterDestinationNAT = -80

func reflectionChains(link string, d Desired) []chainRules {
	if len(d.reflected) == 0 {
		return nil
	}
	forwards := chainRules{chain: &nftables.Chain{Name: "reflection"}}
	for _, p := range d.reflected {
		public := cidr.Host(p.From.Addr())
		forwards.rules = append(forwards.rules, slices.Concat(
			matchAddress(public, destination), matchProtocolPort(byte(p.Protocol), destinationPort, p.From.Port()), []expr.Any{
				&expr.Immediate{Register: 1, Data: p.To.Addr().AsSlice()},
				&expr.Immediate{Register: 2, Data: binary.BigEndian.AppendUint16(nil, p.To.Port())},
				&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(familyOf(public)), RegAddrMin: 1, RegProtoMin: 2},
			}))
	}
	base := chainRules{chain: baseChain("reflection-hook", nftables.ChainHookPrerouting, afterDestinationNAT)}
	base.chain.Type = nftables.ChainTypeNAT
	for _, l := range d.tunnels(link) {
		base.rules = append(base.rules, slices.Concat(matchInput(l), jumpTo(forwards.chain.Name)))
	}
	return []chainRules{base, forwards}
}

// packetTo returns the first packet of a connection that arrives from n.
func packetTo(n Network, protocol policy.Protocol, to netip.AddrPort) packet {
	p := packet{family: familyOf(cidr.Host(to.Addr())), in: n.Link, inIndex: uint32(n.Index), to: to.Addr(), unmarked: true}
	switch protocol {
	case policy.TCP:
		p.tcp = to.Port()
	case policy.UDP:
		p.udp = to.Port()
	}
	return p
}
