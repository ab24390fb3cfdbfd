package serverconf

import (
	"fmt"
	"net"
	"net/netip"
)

func parseAddress4(text string) (netip.Addr, error) {
	a, _ := netip.ParseAddr(text)
	if !a.Is4() {
		return netip.Addr{}, fmt.Errorf("%.60q is not an IPv4 address", text)
	}
	return a, nil
}

// parseNetwork parses an IPv4 address and a netmask. An empty netmask and "default" mean /32. The result keeps the host bits.
func parseNetwork(address, netmask string) (netip.Prefix, error) {
	a, err := parseAddress4(address)
	if err != nil || netmask == "" || netmask == "default" {
		return netip.PrefixFrom(a, 32), err
	}
	mask, _ := parseAddress4(netmask) // an invalid mask has size 0
	bits, size := net.IPMask(mask.AsSlice()).Size()
	if size == 0 {
		return netip.Prefix{}, fmt.Errorf("%.60q is not a netmask", netmask)
	}
	return netip.PrefixFrom(a, bits), nil
}

// parseNetwork6 parses ADDRESS[/BITS] as get_ipv6_addr does. The default length is 64. The result keeps the host bits.
func parseNetwork6(text string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(text)
	if err != nil {
		p, _ = netip.ParsePrefix(text + "/64")
	}
	if !p.Addr().Is6() || p.Addr().Is4In6() {
		return netip.Prefix{}, fmt.Errorf("%.60q is not an IPv6 address", text)
	}
	return p, nil
}
