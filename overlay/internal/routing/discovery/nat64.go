package discovery

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// nat64 lets an IPv6-only host reach IPv4-only peers through its provider's NAT64. It learns the translator's prefixes
// from DNS64, and embeds each public IPv4 endpoint in those prefixes. With 64:ff9b::/96, for example, a peer at
// 198.51.100.7 is also probed at 64:ff9b::198.51.100.7. The zero value has no prefix.
type nat64 struct {
	found atomic.Pointer[[]pref64]
}

// ipv4only has only A records, so any AAAA record of it is synthesised by DNS64 (RFC 7050, section 3).
const ipv4only = "ipv4only.arpa"

// ipv4onlyAddrs are the well-known addresses of ipv4only.arpa (RFC 7050, section 8.2).
var ipv4onlyAddrs = [...]netip.Addr{netip.AddrFrom4([4]byte{192, 0, 0, 170}), netip.AddrFrom4([4]byte{192, 0, 0, 171})}

// maxPref64 bounds the prefixes that are used, because each adds a candidate for every IPv4 endpoint.
const maxPref64 = 4

// pref64 is the prefix of a translator (Pref64::/n of RFC 7050).
type pref64 struct {
	base netip.Addr // the translation of 0.0.0.0
	bits int
}

// pref64Of returns the prefix with which DNS64 has synthesised a, an address of ipv4only.arpa. The result is false if a
// embeds no well-known address.
//
// A prefix length of RFC 6052, section 2.2, fits if embedding a well-known address at that length leaves a unchanged.
// The lengths are tried longest first: if a well-known address occurs twice in a, the first occurrence is a part of the prefix.
func pref64Of(a netip.Addr) (pref64, bool) {
	if !a.Unmap().Is6() {
		return pref64{}, false
	}
	for _, bits := range [...]int{96, 64, 56, 48, 40, 32} {
		p := pref64{a.WithZone(""), bits}
		if slices.ContainsFunc(ipv4onlyAddrs[:], func(known netip.Addr) bool { return p.translate(known) == p.base }) {
			return pref64{p.translate(netip.IPv4Unspecified()), bits}, true
		}
	}
	return pref64{}, false
}

// translate embeds an IPv4 address behind the prefix. Bits 64 to 71 are reserved (RFC 6052, section 2.2).
func (p pref64) translate(v4 netip.Addr) netip.Addr {
	b, i := p.base.As16(), p.bits/8
	for _, octet := range v4.As4() {
		if i == 8 {
			i++
		}
		b[i] = octet
		i++
	}
	return netip.AddrFrom16(b)
}

func (n *nat64) prefixes() []pref64 {
	if found := n.found.Load(); found != nil {
		return *found
	}
	return nil
}

// discover looks up the prefixes, in the order of the records (RFC 7050, section 3).
func (n *nat64) discover(ctx context.Context, lookup func(context.Context, string) ([]netip.Addr, error)) {
	records, err := lookup(ctx, ipv4only)
	dnsErr, isDNSErr := errors.AsType[*net.DNSError](err)
	notFound := isDNSErr && dnsErr.IsNotFound
	if err != nil && !notFound {
		return // keep the old prefixes
	}
	var found []pref64
	for _, a := range records {
		if p, ok := pref64Of(a); ok && len(found) < maxPref64 && !slices.Contains(found, p) {
			found = append(found, p)
		}
	}
	n.found.Store(&found)
}

// withTranslations returns addrs followed by the translations of the public IPv4 addresses among them.
func (n *nat64) withTranslations(addrs []netip.AddrPort) []netip.AddrPort {
	out, prefixes := slices.Clone(addrs), n.prefixes()
	for _, e := range addrs {
		a := e.Addr().Unmap()
		if !a.Is4() || !a.IsGlobalUnicast() || isPrivate(a) {
			continue
		}
		for _, p := range prefixes {
			if translated := netip.AddrPortFrom(p.translate(a), e.Port()); !slices.Contains(out, translated) {
				out = append(out, translated)
			}
		}
	}
	return out
}

// refreshNAT64 looks up the prefixes, and recomputes all candidates after a change.
func (s *Service) refreshNAT64(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	before := s.nat64.prefixes()
	s.nat64.discover(ctx, s.resolver.lookup)
	after := s.nat64.prefixes()
	isNew := func(p pref64) bool { return !slices.Contains(before, p) }
	if len(after) == len(before) && !slices.ContainsFunc(after, isNew) {
		return // round-robin DNS is no change
	}
	for _, r := range s.cfg.Registry.All() {
		s.UpdateCandidates(r)
	}
	s.seedsChanged.Fire()
}

// isIPv6Only reports whether this gateway needs NAT64 to reach IPv4 peers. With Config.Virtual, the local addresses decide.
func (s *Service) isIPv6Only() bool {
	if !s.cfg.Virtual {
		return hostIsIPv6Only()
	}
	local := s.cfg.Host.Candidates()
	return len(local) > 0 && !slices.ContainsFunc(local, netip.Addr.Is4)
}

// hostIsIPv6Only reports whether the host has a default route for IPv6 and none for IPv4.
func hostIsIPv6Only() bool {
	internet4, internet6 := hostnet.Outside[0], hostnet.Outside[1]
	return len(sourcesTo(internet4)) == 0 && len(sourcesTo(internet6)) > 0
}
