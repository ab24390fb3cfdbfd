package leaves

import "slices"

// maxSites bounds the names of sites in the response to a watch request.
const maxSites = 256

// Sites returns the names of this organisation's sites that have leaves. A leaf has no directory, and gets the names
// unsigned from its home gateways, so the names only say which lookups are worth trying.
func (s *Service) Sites() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.sites)
}

// listSites updates Sites from the directory. After a change, each leaf gets the names with its next watch response.
func (s *Service) listSites() {
	var names []string
	for _, site := range s.cfg.Registry.LeafSites() {
		if len(names) < maxSites && s.cfg.Registry.SameOrganisation(site.Record) {
			names = append(names, site.Chain.Certificate.Site)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(names, s.sites) {
		s.version++
		s.sites = names
		s.sitesVersion = s.version
	}
}

// learnSites stores the site names of a watch response. A response has no names if the names have not changed.
func (s *Service) learnSites(names []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(names) > 0 {
		s.sites = names[:min(len(names), maxSites)]
	}
}
