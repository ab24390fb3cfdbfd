package trust

import (
	"fmt"
	"net/netip"
	"slices"
)

// OverlayBlock returns the /48 that all overlay addresses of a mesh lie in; see
// OverlayAddr.
func OverlayBlock(mesh MeshID) netip.Prefix {
	h := hash("overlay-block", mesh[:])
	var a [16]byte
	a[0] = 0xfd // a unique local prefix (RFC 4193), with 40 bits of the hash as its global ID
	copy(a[1:6], h[:5])
	return netip.PrefixFrom(netip.AddrFrom16(a), 48)
}

// OverlayAddr derives the overlay address of an identity, which is the gateway's own IPv6 address in the mesh
// (docs/dev/protocol.md, section 2). The address needs no allocation, and no other identity can have it:
//
//	the mesh's /48 ‖ 16 bits of a hash of the organisation ‖ 64 bits of a hash of the identity
func OverlayAddr(mesh MeshID, organisation string, identity IdentityKey) netip.Addr {
	a := OverlayBlock(mesh).Addr().As16()
	org := hash("overlay-organisation", mesh[:], []byte(organisation))
	addr := hash("overlay-address", mesh[:], []byte(organisation), []byte{0}, identity[:])
	copy(a[6:8], org[:2])
	copy(a[8:16], addr[:8])
	return netip.AddrFrom16(a)
}

// forbidden are the prefixes that no grant may overlap, with the reason.
var forbidden = []struct {
	prefix netip.Prefix
	reason string
}{
	{netip.MustParsePrefix("0.0.0.0/8"), "this network (RFC 1122)"},
	{netip.MustParsePrefix("127.0.0.0/8"), "loopback (RFC 1122)"},
	{netip.MustParsePrefix("169.254.0.0/16"), "link-local (RFC 3927)"},
	{netip.MustParsePrefix("224.0.0.0/4"), "multicast (RFC 5771)"},
	{netip.MustParsePrefix("240.0.0.0/4"), "reserved (RFC 1112)"},
	{netip.MustParsePrefix("::/96"), "unspecified, loopback and IPv4-compatible (RFC 4291)"},
	{netip.MustParsePrefix("::ffff:0:0/96"), "IPv4-mapped (RFC 4291)"},
	{netip.MustParsePrefix("fe80::/10"), "link-local (RFC 4291)"},
	{netip.MustParsePrefix("ff00::/8"), "multicast (RFC 4291)"},
}

// The shortest prefixes that may be granted (docs/dev/protocol.md, section 2). A shorter prefix would route
// a large part of the internet to one gateway.
const (
	minBits4 = 8
	minBits6 = 16
)

// CheckGrant refuses prefixes that no gateway may announce; block is the
// overlay block.
func CheckGrant(p, block netip.Prefix) error {
	switch {
	case !p.IsValid() || p.Masked() != p:
		return fmt.Errorf("%w: %v is not a prefix without host bits", ErrGrant, p)
	case p.Addr().Is4() && p.Bits() < minBits4, p.Addr().Is6() && p.Bits() < minBits6:
		return fmt.Errorf("%w: %v is shorter than /%d", ErrGrant, p, minBits(p))
	case p.Overlaps(block):
		return fmt.Errorf("%w: %v overlaps the overlay block %v", ErrGrant, p, block)
	}
	for _, f := range forbidden {
		if f.prefix.Overlaps(p) {
			return fmt.Errorf("%w: %v overlaps %v, %s", ErrGrant, p, f.prefix, f.reason)
		}
	}
	return nil
}

func minBits(p netip.Prefix) int {
	if p.Addr().Is4() {
		return minBits4
	}
	return minBits6
}

// within reports whether p lies within one of ranges.
func within(p netip.Prefix, ranges []netip.Prefix) bool {
	return slices.ContainsFunc(ranges, func(r netip.Prefix) bool { return r.Bits() <= p.Bits() && r.Contains(p.Addr()) })
}
