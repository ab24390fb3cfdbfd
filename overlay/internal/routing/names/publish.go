package names

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Validate returns the first error in s.
func Validate(s meshtypes.Names) error {
	for _, server := range slices.Concat(serversOf(s), s.Upstream) {
		if a := server.Addr(); !a.IsValid() || a.IsUnspecified() || a.IsMulticast() || server.Port() == 0 {
			return fmt.Errorf("dns server %v: want the address and port of one host", server)
		}
	}
	for _, domain := range s.Domains {
		if err := CheckDomain(domain); err != nil {
			return err
		}
	}
	return checkHosts(s.Hosts)
}

// serversOf returns the DNS servers of this site, in the order in which they are queried.
func serversOf(n meshtypes.Names) []netip.AddrPort {
	if n.Server == (netip.AddrPort{}) {
		return n.BackupServers
	}
	return append([]netip.AddrPort{n.Server}, n.BackupServers...)
}

// Set replaces the settings, which must be valid. Peers learn of the names with the next record.
func (s *Service) Set(settings meshtypes.Names) {
	settings.Hosts, settings.Domains = slices.Clone(settings.Hosts), slices.Clone(settings.Domains)
	settings.BackupServers, settings.Upstream = slices.Clone(settings.BackupServers), slices.Clone(settings.Upstream)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.settings = settings
	s.builtFor = nil // published builds the zone again.
	s.changedLocked()
}

// changedLocked drops what was derived from the settings.
func (s *Service) changedLocked() {
	s.changes.Add(1)
	s.cache.clear()
	s.recheck.Fire()
}

func (s *Service) currentSettings() meshtypes.Names {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.settings
}

// Digest returns the digest of this gateway's zone for its record, which is zero for an empty zone.
// It first updates the zone if the LAN addresses of the host or the ACL have changed.
func (s *Service) Digest() [32]byte {
	var addrs []netip.Addr
	if s.currentSettings().Gateway {
		addrs = s.cfg.Host.LANAddresses(s.cfg.Self.Granted())
	}
	rules := s.cfg.Policies.QueryDigest()
	s.mu.Lock()
	if !slices.Equal(addrs, s.addrs) || rules != s.rules {
		s.addrs = addrs
		s.rules = rules
		s.builtFor = nil // published builds the zone again.
	}
	s.mu.Unlock()
	return s.published().digest
}

// PublishedCount returns how many of MaxHosts are used.
func (s *Service) PublishedCount() int { return len(s.published().Hosts) }

// published returns this gateway's zone. It builds the zone again if the certificate, the settings or the LAN addresses
// have changed. A gateway may publish only names below its own site, with addresses that it holds. published leaves
// out all other names, and warns of them.
func (s *Service) published() *zone {
	self := s.self()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.builtFor == self.Chain.Certificate {
		return s.own
	}
	var hosts []meshtypes.HostName
	var omitted []string // the reasons why names are left out
	for _, h := range s.settings.Hosts {
		name := strings.TrimSuffix(h.Name, "."+strings.TrimSuffix(s.origin(self), ".")) // relative to the site
		switch addr := s.cfg.Map.ToMesh(h.Addr); {
		case strings.HasSuffix(name, "."+s.Domain()):
			omitted = append(omitted, name+" is not a name below this site")
		case !holds(self, addr):
			omitted = append(omitted, fmt.Sprintf("%v of %s is not within this gateway's grant", addr, name))
		case !slices.Contains(hosts, meshtypes.HostName{Name: name, Addr: addr}):
			hosts = append(hosts, meshtypes.HostName{Name: name, Addr: addr})
		}
	}
	// With Names.Gateway, this gateway's own name gets its LAN addresses, as far as there is room.
	for _, addr := range s.addrs {
		h := meshtypes.HostName{Name: self.Chain.Certificate.Gateway, Addr: s.cfg.Map.ToMesh(addr)}
		if h.Validate() == nil && !slices.Contains(hosts, h) && len(hosts) < MaxHosts {
			hosts = append(hosts, h)
		}
	}
	s.cfg.Report.Set(check.Names,
		summarise("some names are not published: ", omitted, "correct or remove them; a site names only its own hosts")...)
	s.recheck.Fire() // a new certificate may have other domains
	if z := newZone(hosts, len(serversOf(s.settings)) > 0, s.rules); z.digest != s.own.digest {
		s.own, s.previous = z, s.own
	}
	s.builtFor = self.Chain.Certificate
	return s.own
}

// summarise returns one finding that names the first few of a list of faults; none for an empty list.
func summarise(intro string, faults []string, fix string) []finding.Finding {
	const some = 3
	faults = slices.Compact(faults)
	if len(faults) == 0 {
		return nil
	}
	return []finding.Finding{{Cause: intro + textfmt.Abbreviate(faults, some, "; ", "; "), Fix: fix}}
}

// errDenied is part of the wire format, because peers look for its text in a response.
var errDenied = errors.New("its ACL denies the DNS queries of this site")

// HandleNames answers peerapi.OpNames with the current or the previous zone, whichever has the requested digest.
// A peer that does not have this gateway's newest record yet asks for the previous zone. Only a member that may query
// the DNS servers of this site gets a zone.
func (s *Service) HandleNames(_ context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	if !s.cfg.ACL.PermitsQuery(from) {
		return errDenied
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, z := range []*zone{s.own, s.previous} {
		if z.raw != nil && bytes.Equal(z.digest[:], req.Object) {
			resp.Object = z.raw
			return nil
		}
	}
	return errors.New("its names have changed")
}
