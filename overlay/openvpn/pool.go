package openvpn

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
)

// Pool has the inner addresses of a Server. The layout is that of OpenVPN (helper_client_server in helper.c), so that
// clients keep their addresses when a Server takes the place of an OpenVPN process.
//
// The pool numbers its places for clients from 0. Such a number is a slot, and determines both addresses of a client.
// With the subnets 10.8.0.0/24 and fd00::/64, the server has 10.8.0.1 and fd00::1, and the clients have:
//
//	slot  IPv4      IPv4 with Net30            IPv6
//	0     10.8.0.2  10.8.0.6 in 10.8.0.4/30    fd00::1000
//	1     10.8.0.3  10.8.0.10 in 10.8.0.8/30   fd00::1001
//
// In an IPv6 subnet of /112 or smaller, slot 0 has the address ::2.
type Pool struct {
	// Subnet is the IPv4 subnet (--server), /16 to /29. The server has its first host address.
	Subnet netip.Prefix
	// Subnet6 is the optional IPv6 subnet (--server-ipv6), /64 to /124.
	Subnet6 netip.Prefix
	// Net30 gives each client a /30 (--topology net30). The default is --topology subnet.
	Net30 bool
	// First and Last limit the dynamic IPv4 addresses (--ifconfig-pool), and with them the IPv6 addresses. Zero means the
	// whole subnet.
	First, Last netip.Addr
	// First6 is the first dynamic IPv6 address (--ifconfig-ipv6-pool). Zero means the address that the table above has
	// in the slot of First, as with --server-ipv6 alone.
	First6 netip.Addr
}

// Validate returns the first error of the pool.
func (p Pool) Validate() error {
	v4, v6 := p.Subnet, p.Subnet6
	switch {
	case !v4.Addr().Is4() || v4 != v4.Masked() || v4.Bits() < 16 || v4.Bits() > 29:
		return fmt.Errorf("subnet %v is not an IPv4 prefix of /16 to /29", v4)
	case v6.IsValid() && (v6 != v6.Masked() || v6.Bits() < 64 || v6.Bits() > 124 || v6.Addr().Is4In6()):
		return fmt.Errorf("subnet %v is not an IPv6 prefix of /64 to /124", v6)
	case (p.First.IsValid() || p.Last.IsValid()) && (!v4.Contains(p.First) || !v4.Contains(p.Last)):
		return fmt.Errorf("range %v-%v is not within %v", p.First, p.Last, v4)
	case p.First6.IsValid() && !v6.Contains(p.First6):
		return fmt.Errorf("%v is not within the IPv6 subnet %v", p.First6, v6)
	}
	if first, last := p.slots(); first > last {
		return fmt.Errorf("range %v-%v has no address for a client", p.First, p.Last)
	}
	return nil
}

// CheckClient returns an error if the addresses or prefixes of a client do not fit a valid pool.
func (p Pool) CheckClient(c ClientConfig) error {
	if a := c.Address; a.IsValid() {
		isNet30Host := low64(a)%4 == 1 || low64(a)%4 == 2
		isSubnetHost := p.Subnet.Contains(a.Prev()) && p.Subnet.Contains(a.Next()) // neither the first nor the last address
		switch {
		case !a.Is4() || !a.IsGlobalUnicast() || slices.Contains(p.Local(), a):
			return fmt.Errorf("%v is not an IPv4 address for a client", a)
		case p.Net30 && !isNet30Host:
			return fmt.Errorf("%v is not a host address of a /30", a)
		case !p.Net30 && !isSubnetHost:
			return fmt.Errorf("%v is not a host address of %v", a, p.Subnet)
		}
	}
	if a := c.Address6; a.IsValid() && (!p.Subnet6.Contains(a) || slices.Contains(p.Local(), a)) {
		return fmt.Errorf("%v is not a client's address in the IPv6 subnet of the server", a)
	}
	for _, prefix := range c.Prefixes {
		if !prefix.IsValid() || prefix != prefix.Masked() || slices.ContainsFunc(p.Subnets(), prefix.Overlaps) {
			return fmt.Errorf("%v is not a prefix outside the subnets of the server", prefix)
		}
	}
	return nil
}

// Subnets returns Subnet, and Subnet6 if the pool has IPv6.
func (p Pool) Subnets() []netip.Prefix {
	if p.Subnet6.IsValid() {
		return []netip.Prefix{p.Subnet, p.Subnet6}
	}
	return []netip.Prefix{p.Subnet}
}

// Local returns the addresses of the server.
func (p Pool) Local() (out []netip.Addr) {
	for _, subnet := range p.Subnets() {
		out = append(out, subnet.Addr().Next())
	}
	return out
}

// Range returns the prefixes that cover exactly the dynamic addresses of both families, or nil without First and Last.
func (p Pool) Range() []netip.Prefix {
	if !p.First.IsValid() {
		return nil
	}
	first, last := p.slots()
	return append(rangePrefixes(p.First, p.Last), rangePrefixes(p.address6(first), p.address6(last))...)
}

// rangePrefixes returns the fewest prefixes that cover exactly the addresses from first to last.
func rangePrefixes(first, last netip.Addr) (out []netip.Prefix) {
	for first.IsValid() && !last.Less(first) {
		hostBits := 0
		// Double the prefix while it still begins at first and does not reach beyond last.
		for low64(first)>>hostBits&1 == 0 && low64(last)-low64(first) >= 2<<hostBits-1 {
			hostBits++
		}
		out = append(out, netip.PrefixFrom(first, first.BitLen()-hostBits))
		first = addTo(first, 1<<hostBits)
	}
	return out
}

// slots returns the first and the last slot of the dynamic range. The range is the whole IPv4 subnet, unless First and
// Last or a small IPv6 subnet restrict it.
func (p Pool) slots() (first, last int) {
	lastHost := addTo(p.Subnet.Addr(), 1<<(32-p.Subnet.Bits())-2)
	last = p.slotOf(lastHost)
	if p.First.IsValid() {
		// With Net30, First or Last may lie within a /30. That slot counts only if its client address is in the range.
		first = max(0, p.slotOf(p.First))
		if p.address(first).Less(p.First) {
			first++
		}
		last = min(last, p.slotOf(p.Last))
		if p.Last.Less(p.address(last)) {
			last--
		}
	}
	if p.Subnet6.Bits() >= 112 { // a small IPv6 subnet may have fewer addresses than the IPv4 range
		size := 1 << (128 - p.Subnet6.Bits())
		if p.First6.IsValid() {
			// Only the addresses from First6 to the end of the subnet are left.
			return first, min(last, first+size-1-int(low64(p.First6)-low64(p.Subnet6.Addr())))
		}
		last = min(last, size-3) // slot 0 has the address ::2, so the last address has the slot size-3
	}
	return first, last
}

// slotOf returns the slot of an address of either family. The result is negative for an address that is never dynamic.
func (p Pool) slotOf(a netip.Addr) int {
	offset := int(low64(a) - low64(p.Subnet.Addr()))
	switch {
	// An IPv4 subnet is at most a /16, so there are fewer than 1<<16 slots.
	case p.Subnet6.Contains(a) && low64(a)-low64(p.address6(0)) < 1<<16:
		return int(low64(a) - low64(p.address6(0)))
	case !p.Subnet.Contains(a):
		return -1
	case p.Net30:
		return offset/4 - 1 // the server has the first /30
	}
	return offset - 2 // the network address and the server's address come first
}

// address returns the client's IPv4 address in a slot. With Net30, that is the second host of the slot's /30, and the
// server has the first /30.
func (p Pool) address(slot int) netip.Addr {
	if p.Net30 {
		return addTo(p.Subnet.Addr(), 4*slot+6)
	}
	return addTo(p.Subnet.Addr(), slot+2)
}

// address6 returns the IPv6 address of a slot. The address is invalid if the pool has no IPv6.
func (p Pool) address6(slot int) netip.Addr {
	switch {
	case !p.Subnet6.IsValid():
		return netip.Addr{}
	case p.First6.IsValid():
		first, _ := p.slots()
		return addTo(p.First6, slot-first)
	case p.Subnet6.Bits() < 112:
		return addTo(p.Subnet6.Addr(), slot+0x1000)
	}
	return addTo(p.Subnet6.Addr(), slot+2)
}

// low64 returns the last 64 bits of an address, for arithmetic within a subnet.
func low64(a netip.Addr) uint64 {
	b := a.As16()
	return binary.BigEndian.Uint64(b[8:])
}

// addTo returns the address n places after a.
func addTo(a netip.Addr, n int) netip.Addr {
	b := a.As16()
	binary.BigEndian.PutUint64(b[8:], low64(a)+uint64(n))
	return netip.AddrFrom16(b).Unmap()
}

// hostPrefixes returns a prefix for each valid address.
func hostPrefixes(addrs ...netip.Addr) (out []netip.Prefix) {
	for _, a := range addrs {
		if a.IsValid() {
			out = append(out, netip.PrefixFrom(a, a.BitLen()))
		}
	}
	return out
}

// coveredBy reports whether a prefix of the list contains all of p.
func coveredBy(p netip.Prefix, list []netip.Prefix) bool {
	return slices.ContainsFunc(list, func(q netip.Prefix) bool { return q.Bits() <= p.Bits() && q.Contains(p.Addr()) })
}
