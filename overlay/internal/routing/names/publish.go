package names

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/identity/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peerapi"
)

// Settings are the names that a gateway publishes, with the addresses that they have in its LAN.
type Settings struct {
	Hosts  []Host
	Server netip.AddrPort // answers for the other names of the site; zero: none
}

// Validate returns the first error in s.
func (s Settings) Validate() error {
	if a := s.Server.Addr(); s.Server != (netip.AddrPort{}) && (!a.IsValid() || a.IsUnspecified() || a.IsMulticast() || s.Server.Port() == 0) {
		return fmt.Errorf("dns server %v: want the address and port of one host", s.Server)
	}
	return checkHosts(s.Hosts)
}

// Set replaces the published names by valid settings. Peers learn of them with the next record.
func (s *Service) Set(settings Settings) {
	settings.Hosts = slices.Clone(settings.Hosts)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.settings, s.builtFor = settings, nil
}

// Digest returns what this gateway's record says about its names: zero without any.
func (s *Service) Digest() [32]byte { return s.published().digest }

// Published returns how many of MaxHosts are used.
func (s *Service) Published() int { return len(s.published().Hosts) }

// published returns the zone for the current settings and grants, and warns of the names that it leaves out.
func (s *Service) published() *zone {
	self := s.self()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.builtFor == self.Chain.Certificate {
		return s.own
	}
	var hosts []Host
	var left []string
	for _, h := range s.settings.Hosts {
		name := strings.TrimSuffix(h.Name, "."+strings.TrimSuffix(s.origin(self), "."))
		switch addr := s.cfg.Map.ToMesh(h.Addr); {
		case strings.HasSuffix(name, "."+s.Domain()):
			left = append(left, name+" is not a name below this site")
		case !holds(self, addr):
			left = append(left, fmt.Sprintf("%v of %s is not within this gateway's grant", addr, name))
		case !slices.Contains(hosts, Host{name, addr}):
			hosts = append(hosts, Host{name, addr})
		}
	}
	s.cfg.Report.Set("names", leftOut(left)...)
	if z := newZone(hosts, s.settings.Server.IsValid()); z.digest != s.own.digest {
		s.own, s.previous = z, s.own
	}
	s.builtFor = self.Chain.Certificate
	return s.own
}

func leftOut(reasons []string) []finding.Finding {
	const some = 3
	if len(reasons) == 0 {
		return nil
	}
	if more := len(reasons) - some; more > 0 {
		reasons = append(reasons[:some], fmt.Sprintf("%d more", more))
	}
	return []finding.Finding{{
		Cause: "some names are not published: " + strings.Join(reasons, ", "), Fix: "correct or remove them; a site names only its own hosts",
	}}
}

// HandleNames answers peerapi.OpNames.
func (s *Service) HandleNames(_ context.Context, _ trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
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
