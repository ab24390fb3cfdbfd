package hostnet

import (
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
)

// families are the address families, in the same order as Outside.
var families = [...]int{netlink.FAMILY_V4, netlink.FAMILY_V6}

func familyOf(a netip.Addr) int {
	if a.Is4() {
		return netlink.FAMILY_V4
	}
	return netlink.FAMILY_V6
}

// ipNet converts a prefix for netlink, and clears its host bits.
func ipNet(p netip.Prefix) *net.IPNet {
	p = p.Masked()
	return ipNetHost(p)
}

// ipNetHost converts a prefix for netlink, and keeps its host bits, as an interface address needs.
func ipNetHost(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// prefixOf converts from the library's type; nil is the default route of the
// family.
func prefixOf(n *net.IPNet, family int) netip.Prefix {
	if n == nil {
		if family == netlink.FAMILY_V4 {
			return netip.PrefixFrom(netip.IPv4Unspecified(), 0)
		}
		return netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	bits, size := n.Mask.Size()
	addr, _ := netip.AddrFromSlice(n.IP)
	if size == 32 {
		addr = addr.Unmap()
	}
	return netip.PrefixFrom(addr, bits)
}

// addrOf converts and unmaps an address. It returns the zero value for nil.
func addrOf(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip)
	return a.Unmap()
}
