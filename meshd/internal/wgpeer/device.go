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
// It skips a range if the phone has no address of that family, or if the range contains the gateway's endpoint.
// A prefix stays in the list unless it lies within an added range.
func (o *Remote) Summarise() {
	endpoint, _ := netip.ParseAddr(o.Gateway) // a name is in no range
	for _, r := range privateRanges {
		if o.HasFamilyOf(r.Addr()) && !r.Contains(endpoint) {
			withinRange := func(p netip.Prefix) bool { return p.Bits() >= r.Bits() && r.Overlaps(p) }
			o.Prefixes = append(slices.DeleteFunc(o.Prefixes, withinRange), r)
		}
	}
	slices.SortFunc(o.Prefixes, netip.Prefix.Compare)
}

// SendAll makes the remote end route all IPv4 and IPv6 packets into the tunnel. That includes a family in which the remote
// end has no tunnel address, because the packets of that family would otherwise bypass the tunnel.
func (o *Remote) SendAll() {
	o.GatewayAddresses = nil
	o.Prefixes = []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
}

// HasFamilyOf reports whether the remote end has a tunnel address of the same family as a, and so can send to a.
func (o *Remote) HasFamilyOf(a netip.Addr) bool { return firstOfFamily(o.Addresses, a.Is6()).IsValid() }
