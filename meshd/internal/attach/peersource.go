package attach

import (
	"net/netip"
	"slices"
)

// peerSources returns core.Attachment.PeerSources for one router. It maps each tunnel address that is outside the
// router's prefixes to the network address of the router's first subnet of that family. The router may send from that
// address anyway, so the translation gives the router no further access.
func peerSources(tunnel []netip.Addr, prefixes []netip.Prefix) map[netip.Addr]netip.Addr {
	sources := make(map[netip.Addr]netip.Addr)
	for _, addr := range tunnel {
		routed := slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(addr) })
		first := slices.IndexFunc(prefixes, func(p netip.Prefix) bool {
			sameFamily := p.Addr().BitLen() == addr.BitLen()
			hasNetworkAddress := p.Bits() < addr.BitLen()-1 // a /31 or /127 has none (RFC 3021, RFC 6164)
			return sameFamily && hasNetworkAddress && p.Addr().IsGlobalUnicast()
		})
		if !routed && first >= 0 {
			sources[addr] = prefixes[first].Addr()
		}
	}
	return sources
}
