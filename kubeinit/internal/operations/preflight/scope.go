package preflight

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
)

// scope is a set of directions that a finding can name in a few words, such as "from site a to all other sites".
// One finding for each scope replaces a finding for each pair of hosts.
type scope struct {
	directions []Direction
	// from and to name the two ends, such as "site a", "all other hosts" or "node01". to is empty if from names both ends,
	// as "all hosts" does.
	from, to string
	// hosts are the hosts that probably cause the problem. If hosts is empty, the finding names the hosts at both ends.
	hosts []string
}

// phrase returns "from a to b" for a directed scope, and otherwise "between a and b".
func (s *scope) phrase(directed bool) string {
	if s.to == "" {
		return "between " + s.from
	}
	if directed {
		return "from " + s.from + " to " + s.to
	}
	return "between " + s.from + " and " + s.to
}

// targets returns the hosts at the receiving end, without duplicates.
func (s *scope) targets() []string {
	var hosts []string
	for _, d := range s.directions {
		if !slices.Contains(hosts, d.To) {
			hosts = append(hosts, d.To)
		}
	}
	return hosts
}

// These are the values of the parameter directed. It says whether a finding is about single directions ("from a to b"), or
// about pairs of hosts ("between a and b").
const (
	byDirection = true
	byPair      = false
)

// scopes groups the affected directions into few scopes. possible are all directions that could have been affected.
// A group, such as the directions between two sites, becomes a scope only if all of its possible directions are affected.
// For example, "from site a to site b" needs a fault from every host of a to every host of b.
// scopes repeatedly picks the group that covers the most remaining directions. What is left gets a scope for each pair.
//
// If directed is false, affected must have both directions of each pair.
func (ck *checker) scopes(affected, possible []Direction, directed bool) []scope {
	if len(affected) == 0 {
		return nil
	}
	isAffected := make(map[Direction]bool, len(affected))
	for _, d := range affected {
		isAffected[d] = true
	}
	uncovered := maps.Clone(isAffected)
	isUnaffected := func(d Direction) bool { return !isAffected[d] }
	// Only the groups in which every direction is affected can become scopes.
	candidates := slices.DeleteFunc(ck.candidates(possible, directed), func(s scope) bool {
		return slices.ContainsFunc(s.directions, isUnaffected)
	})
	onePair := 1 // the number of directions that a single pair covers; a group must cover more
	if !directed {
		onePair = 2
	}
	var named []scope
	for {
		best, most := -1, onePair // the index of the best candidate so far, and the number of directions that it newly covers
		for i, c := range candidates {
			n := 0
			for _, d := range c.directions {
				if uncovered[d] {
					n++
				}
			}
			if n > most {
				best, most = i, n
			}
		}
		if best < 0 {
			break
		}
		named = append(named, candidates[best])
		for _, d := range candidates[best].directions {
			delete(uncovered, d)
		}
	}
	return append(named, ck.singles(affected, uncovered, directed)...)
}

// singles returns a scope for each uncovered direction or, if directed is false, for each uncovered pair of hosts.
func (ck *checker) singles(affected []Direction, uncovered map[Direction]bool, directed bool) []scope {
	var named []scope
	for _, d := range affected {
		coveredByReverse := !directed && ck.order[d.From] > ck.order[d.To]
		if !uncovered[d] || coveredByReverse {
			continue
		}
		s := scope{directions: []Direction{d}, from: d.From, to: d.To}
		if !directed {
			s.directions = append(s.directions, Direction{d.To, d.From})
		}
		named = append(named, s)
	}
	return named
}

// candidates returns all groups of the possible directions that a scope can name. Groups of sites come before groups around
// a single host, because scopes prefers the earlier of two groups that cover equally many directions.
func (ck *checker) candidates(possible []Direction, directed bool) []scope {
	groups := make(map[[2]string]*scope)
	var order [][2]string
	// put adds a direction to the group whose ends have the given names, and creates the group if necessary. about are the
	// hosts that probably cause a fault of that whole group.
	put := func(d Direction, from, to string, about ...string) {
		key := [2]string{from, to}
		if !directed && to < from {
			key = [2]string{to, from}
		}
		g := groups[key]
		if g == nil {
			g = &scope{from: key[0], to: key[1], hosts: about}
			groups[key] = g
			order = append(order, key)
		}
		if !slices.Contains(g.directions, d) {
			g.directions = append(g.directions, d)
		}
	}
	label := ck.siteLabels(possible)
	const sites, hosts = "all other sites", "all other hosts"
	// All hosts, the hosts of one site, and two sites.
	for _, d := range possible {
		from, to := ck.siteOf(d.From), ck.siteOf(d.To)
		put(d, "all hosts", "")
		if from == to {
			put(d, "the hosts of site "+from, "")
		} else {
			put(d, label[from], label[to], append(soleHost(label, from, d.From), soleHost(label, to, d.To)...)...)
		}
	}
	// One site and all other sites.
	for _, d := range possible {
		if from, to := ck.siteOf(d.From), ck.siteOf(d.To); from != to {
			put(d, label[from], sites, soleHost(label, from, d.From)...)
			put(d, sites, label[to], soleHost(label, to, d.To)...)
		}
	}
	// One host and one site.
	for _, d := range possible {
		put(d, d.From, label[ck.siteOf(d.To)], d.From)
		put(d, label[ck.siteOf(d.From)], d.To, d.To)
	}
	// One host and all other hosts.
	for _, d := range possible {
		put(d, d.From, hosts, d.From)
		put(d, hosts, d.To, d.To)
	}
	var all []scope
	for _, key := range order {
		g := groups[key]
		if !directed { // put has sorted the ends, but the specific end must come first: "site a and all other sites"
			if g.from == sites || g.from == hosts || g.from == "" {
				g.from, g.to = g.to, g.from
			}
		}
		all = append(all, *g)
	}
	return all
}

// siteLabels returns how a finding names each site: as "site NAME" or, if possible has only one host of the site, as that host.
func (ck *checker) siteLabels(possible []Direction) map[string]string {
	label := make(map[string]string)
	for _, d := range possible {
		for _, host := range []string{d.From, d.To} {
			site := ck.siteOf(host)
			// The first host of a site becomes its label. A second host changes the label to the name of the site.
			if known, ok := label[site]; ok && known != host {
				label[site] = "site " + site
			} else {
				label[site] = host
			}
		}
	}
	return label
}

// soleHost returns a list with the host if it is the only measured host of its site, and otherwise nil. label is the result
// of siteLabels.
func soleHost(label map[string]string, site, host string) []string {
	if label[site] == host {
		return []string{host}
	}
	return nil
}

func (ck *checker) siteOf(host string) string { return ck.reports[host].Site }

// addNetwork adds a finding for each scope. text may contain one %s for the phrase of the scope.
func (ck *checker) addNetwork(id check.Check, severity Severity, scopes []scope, directed bool, text string, fix func(*scope) string) {
	for _, s := range scopes {
		f := Finding{ID: id, Severity: severity, Pairs: s.directions, Text: fmt.Sprintf(text, s.phrase(directed)), Fix: fix(&s)}
		slices.SortFunc(f.Pairs, func(a, b Direction) int {
			return cmp.Or(ck.order[a.From]-ck.order[b.From], ck.order[a.To]-ck.order[b.To])
		})
		f.Hosts = slices.Clone(s.hosts)
		if len(f.Hosts) == 0 {
			for _, d := range f.Pairs {
				f.Hosts = append(f.Hosts, d.From, d.To)
			}
		}
		slices.SortFunc(f.Hosts, func(a, b string) int { return ck.order[a] - ck.order[b] })
		f.Hosts = slices.Compact(f.Hosts)
		ck.findings = append(ck.findings, f)
	}
}
