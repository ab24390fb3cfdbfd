package discovery

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// UpdateCandidates tells the prober at which endpoints to probe the gateway of a record, if that is a peer.
// The candidates are the last validated endpoint, the source of the peer's last introduction, and the endpoints of the
// record with their NAT64 translations. Each candidate names its source, from which Allowed derives whether it is trusted.
func (s *Service) UpdateCandidates(r *record.Record) {
	validated, introducedFrom, known := s.cfg.Peers.EndpointsOf(r.ID)
	if !known {
		return
	}
	var candidates []path.Candidate
	add := func(addr netip.AddrPort, source path.Source) {
		if addr.IsValid() {
			candidates = append(candidates, path.Candidate{Via: via.Direct(addr), Source: source})
		}
	}
	add(validated, path.Validated)
	if slices.Contains(s.Seeds(), introducedFrom) {
		add(introducedFrom, path.Configured)
	} else { // The source is not a seed, and so is not trusted.
		add(introducedFrom, path.Observed)
	}
	for _, e := range s.nat64.withTranslations(s.admitted(r)) {
		add(e, path.Record)
	}
	s.cfg.Prober.SetPeer(r.ID, candidates)
	s.cfg.Prober.SetTLSPaths(r.ID, s.TLSPaths(r))
}

// Allowed reports whether the prober may send to a candidate now.
func (s *Service) Allowed(c path.Candidate) bool {
	trusted := c.Source == path.Validated || c.Source == path.Configured
	answersProbe := c.Source == path.Probed // the peer has just sent from there, so the route leads to the peer
	return s.rules().usable(c.Via.Addr(), trusted) && (answersProbe || !s.leaks(c.Via.Addr()))
}

// Forget drops the private addresses that the rate limit has admitted for a peer that was removed.
func (s *Service) Forget(id trust.GatewayID) { s.private.Admit(id, nil, time.Now()) }

// admitted returns the endpoints of a record that may be probed now. Public endpoints always pass. New private endpoints
// pass only at a limited rate, so that a peer that announces ever new addresses cannot use this gateway to scan the
// local network.
func (s *Service) admitted(r *record.Record) []netip.AddrPort {
	rules := s.rules()
	endpoints := slices.DeleteFunc(s.EndpointsOf(r), s.leaks)
	private := slices.DeleteFunc(slices.Clone(endpoints), func(e netip.AddrPort) bool {
		return !isPrivate(e.Addr()) || !rules.plausible(e, false)
	})
	admitted := s.private.Admit(r.ID, private, time.Now())
	return slices.DeleteFunc(endpoints, func(e netip.AddrPort) bool {
		return slices.Contains(private, e) && !slices.Contains(admitted, e)
	})
}

// Seeds returns the addresses from the configuration, from the ticket and from the DNS names of seeds.
func (s *Service) Seeds() []netip.AddrPort {
	ofSeedNames := s.resolver.addrs(true)
	return slices.Concat(s.cfg.Seeds, s.cfg.Self.Seeds, ofSeedNames)
}

// ConfiguredSeeds returns RemoteSeeds without the seeds of the ticket. The record of the ticket's issuer has those addresses too.
func (s *Service) ConfiguredSeeds() []netip.AddrPort {
	ofSeedNames := s.resolver.addrs(true)
	return slices.DeleteFunc(slices.Concat(s.cfg.Seeds, ofSeedNames), s.IsOwn)
}

// RemoteSeeds returns Seeds without this gateway's own socket.
func (s *Service) RemoteSeeds() []netip.AddrPort { return slices.DeleteFunc(s.Seeds(), s.IsOwn) }

// SeedsChanged fires when a seed has a new address or has become usable. It has one receiver.
func (s *Service) SeedsChanged() <-chan struct{} { return s.seedsChanged }

// IsOwn reports whether addr is this gateway's own socket.
func (s *Service) IsOwn(addr netip.AddrPort) bool {
	return addr.Port() == s.port && slices.Contains(s.cfg.Host.Candidates(), addr.Addr())
}

// DirectPaths returns the UDP paths to some trusted addresses and to their NAT64 translations, as far as they are usable.
func (s *Service) DirectPaths(to []netip.AddrPort) []via.Path { return directPaths(s.usable(to)) }

// TLSPaths returns the paths over TLS to a relay. They serve where UDP is blocked. r.TLS is the relay's TCP port.
func (s *Service) TLSPaths(r *record.Record) []via.Path {
	allowed, _ := s.TLSEndpoints(r)
	return tlsPaths(s.cfg.Port.TLSPath, s.usable(allowed), r.TLS)
}

// TLSEndpoints returns the endpoints of a relay whose addresses may be dialled over TLS, and the private addresses that
// may not. A private address may belong to any local host, so the relay's record is not enough. The address must also be
// that of a seed, or the address at which the relay last answered a probe (docs/security.md).
func (s *Service) TLSEndpoints(r *record.Record) (allowed []netip.AddrPort, refused []netip.Addr) {
	if r.TLS == 0 || !peers.RelaysFor(r, s.cfg.Self.Chain()) {
		return nil, nil
	}
	validated, _, _ := s.cfg.Peers.EndpointsOf(r.ID)
	trusted := append(s.Seeds(), validated)
	for _, e := range s.EndpointsOf(r) {
		switch addr := e.Addr().Unmap(); {
		case addr.IsLoopback(): // It is neither dialled nor reported.
		case !isPrivate(addr), slices.ContainsFunc(trusted, func(t netip.AddrPort) bool { return t.Addr().Unmap() == addr }):
			allowed = append(allowed, e)
		default:
			refused = append(refused, addr)
		}
	}
	return allowed, refused
}

// SeedTLSPaths returns the paths over TLS to the seeds.
func (s *Service) SeedTLSPaths() []via.Path {
	return tlsPaths(s.cfg.Port.TLSPath, s.usable(s.RemoteSeeds()), seedTLSPort)
}

// JoinPaths returns the paths on which a new gateway tries the seeds of its ticket: UDP, NAT64, then TLS. hostNetwork
// says that the socket is the host's. ctx bounds the DNS lookup of the NAT64 prefix.
func JoinPaths(ctx context.Context, seeds []netip.AddrPort, hostNetwork bool, tls func(netip.AddrPort) via.Path) []via.Path {
	if hostNetwork && hostIsIPv6Only() {
		var translator nat64
		translator.discover(ctx, systemLookup)
		seeds = translator.withTranslations(seeds)
	}
	return slices.Concat(directPaths(seeds), tlsPaths(tls, seeds, seedTLSPort))
}

// usable adds the NAT64 translations to some trusted addresses, and returns those to which packets may be sent.
func (s *Service) usable(to []netip.AddrPort) []netip.AddrPort {
	return slices.DeleteFunc(s.nat64.withTranslations(to), func(a netip.AddrPort) bool {
		return !s.rules().usable(a, true) || s.leaks(a) && !s.cfg.Peers.IsLiveEndpoint(a)
	})
}

const (
	// seedTLSPort is the TCP port to try at a seed, because a ticket names only UDP ports.
	seedTLSPort = 443
	// maxTLSPaths bounds the addresses of one gateway that are tried over TLS.
	maxTLSPaths = 4
)

// tlsPaths returns up to maxTLSPaths distinct paths to a TCP port at the addresses of hosts. The ports of hosts are ignored.
func tlsPaths(tls func(netip.AddrPort) via.Path, hosts []netip.AddrPort, port uint16) (out []via.Path) {
	for _, e := range hosts {
		if p := tls(netip.AddrPortFrom(e.Addr(), port)); p.IsValid() && !slices.Contains(out, p) && len(out) < maxTLSPaths {
			out = append(out, p)
		}
	}
	return out
}

func directPaths(addrs []netip.AddrPort) (out []via.Path) {
	for _, a := range addrs {
		out = append(out, via.Direct(a))
	}
	return out
}
