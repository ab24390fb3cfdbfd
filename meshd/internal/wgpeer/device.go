package wgpeer

import (
	"net/netip"
	"slices"
)

// privateRanges are those of RFC 1918 and RFC 4193.
var privateRanges = []netip.Prefix{
	netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("172.16.0.0/12"), netip.MustParsePrefix("192.168.0.0/16"), netip.MustParsePrefix("fc00::/7"),
}

// Summarise replaces Prefixes by the private ranges, so that the file of a phone also covers the sites that join later.
// It leaves out a range of a family in which the phone has no address, and the range of the tunnel's own endpoint.
func (o *Remote) Summarise() {
	endpoint, _ := netip.ParseAddr(o.Gateway) // a name is in no range
	for _, r := range privateRanges {
		if o.HasFamilyOf(r.Addr()) && !r.Contains(endpoint) {
			o.Prefixes = append(slices.DeleteFunc(o.Prefixes, func(p netip.Prefix) bool { return p.Bits() >= r.Bits() && r.Overlaps(p) }), r)
		}
	}
	slices.SortFunc(o.Prefixes, netip.Prefix.Compare)
}

// SendAll sends all packets into the tunnel, also those of a family in which the phone has no address there. Otherwise
// that family would bypass the tunnel.
func (o *Remote) SendAll() {
	o.Far, o.Prefixes = nil, []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
}

// HasFamilyOf reports whether the other end can send to an address.
func (o *Remote) HasFamilyOf(a netip.Addr) bool { return first(o.Addresses, a.Is6()).IsValid() }
