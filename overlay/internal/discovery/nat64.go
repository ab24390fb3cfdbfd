package discovery

import (
	"context"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/planetmesh/planetmesh/overlay/internal/hostnet"
)

// nat64 lets an IPv6-only host reach IPv4-only peers through its provider's NAT64. The zero value has no prefix.
type nat64 struct {
	prefix atomic.Pointer[netip.Addr] // a /96
}

// ipv4only has only A records, so any AAAA record of it is synthesised by DNS64 (RFC 7050, section 3).
const ipv4only = "ipv4only.arpa"

// ipv4onlyAddrs are its addresses (RFC 7050, section 8.2).
var ipv4onlyAddrs = [...]netip.Addr{netip.AddrFrom4([4]byte{192, 0, 0, 170}), netip.AddrFrom4([4]byte{192, 0, 0, 171})}

// discover looks up the prefix. It recognises only a /96; the other lengths of RFC 6052, section 2.2, are rare.
func (n *nat64) discover(ctx context.Context, lookup func(context.Context, string) ([]netip.Addr, error)) {
	found, err := lookup(ctx, ipv4only)
	if err != nil {
		return // keep the old prefix
	}
	for _, a := range found {
		b := a.As16()
		if a.Unmap().Is6() && slices.Contains(ipv4onlyAddrs[:], netip.AddrFrom4([4]byte(b[12:]))) {
			clear(b[12:])
			prefix := netip.AddrFrom16(b)
			n.prefix.Store(&prefix)
			return
		}
	}
	n.prefix.Store(nil)
}

// with returns addrs followed by the translations of the public IPv4 addresses among them.
func (n *nat64) with(addrs []netip.AddrPort) []netip.AddrPort {
	prefix := n.prefix.Load()
	if prefix == nil {
		return addrs
	}
	out := slices.Clone(addrs)
	for _, e := range addrs {
		if a := e.Addr().Unmap(); a.Is4() && a.IsGlobalUnicast() && !isPrivate(a) {
			b, v4 := prefix.As16(), a.As4()
			copy(b[12:], v4[:])
			if translated := netip.AddrPortFrom(netip.AddrFrom16(b), e.Port()); !slices.Contains(out, translated) {
				out = append(out, translated)
			}
		}
	}
	return out
}

// refreshNAT64 looks up the prefix and, if it is new, recomputes all candidates.
func (s *Service) refreshNAT64(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	before := s.nat64.prefix.Load()
	s.nat64.discover(ctx, s.resolver.lookup)
	if now := s.nat64.prefix.Load(); now == nil || before != nil && *before == *now {
		return
	}
	for _, r := range s.cfg.Registry.All() {
		s.UpdateCandidates(r)
	}
	s.seedsChanged.Fire()
}

func (s *Service) isIPv6Only() bool {
	if !s.cfg.Virtual {
		return hostIsIPv6Only()
	}
	local := s.cfg.Host.Candidates()
	return len(local) > 0 && !slices.ContainsFunc(local, netip.Addr.Is4)
}

// hostIsIPv6Only reports whether the host has a default route for IPv6 and none for IPv4.
func hostIsIPv6Only() bool {
	return len(sourcesTo(hostnet.Outside[0])) == 0 && len(sourcesTo(hostnet.Outside[1])) > 0
}
