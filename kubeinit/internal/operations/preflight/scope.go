package preflight

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// scope is a set of directions that can be named in few words.
type scope struct {
	directions []Direction
	// from and to name the ends: "site a", "every host", "node01". Of a scope
	// without direction it is between the two. to is empty if from names all.
	from, to string
	// hosts are those that the finding is probably about; empty: both ends.
	hosts []string
}

// phrase is "from a to b", or "between a and b".
func (s *scope) phrase(directed bool) string {
	if s.to == "" {
		return "between " + s.from
	}
	if directed {
		return "from " + s.from + " to " + s.to
	}
	return "between " + s.from + " and " + s.to
}

// targets are the hosts at the receiving end.
func (s *scope) targets() []string {
	var hosts []string
	for _, d := range s.directions {
		if !slices.Contains(hosts, d.To) {
			hosts = append(hosts, d.To)
		}
	}
	return hosts
}

// scopes names the affected ones of the directions that could have been
// affected, with as few scopes as there are larger things to name: all hosts, those of
// one site, two sites, one site and all others, one host and all others. A larger thing is named only
// if all its directions are affected. Where directed is false the
// caller gives both directions of what is affected.
func (ck *checker) scopes(affected, possible []Direction, directed bool) []scope {
	if len(affected) == 0 {
		return nil
	}
	is := make(map[Direction]bool, len(affected))
	for _, d := range affected {
		is[d] = true
	}
	left := maps.Clone(is)
	candidates := slices.DeleteFunc(ck.candidates(possible, directed), func(s scope) bool {
		return slices.ContainsFunc(s.directions, func(d Direction) bool { return !is[d] })
	})
	var named []scope
	for {
		best, most := -1, 1
		if !directed {
			most = 2 // both directions of one pair
		}
		for i, c := range candidates {
			n := 0
			for _, d := range c.directions {
				if left[d] {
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
			delete(left, d)
		}
	}
	return append(named, ck.singles(affected, left, directed)...)
}

// singles names what is left one by one.
func (ck *checker) singles(affected []Direction, left map[Direction]bool, directed bool) []scope {
	var named []scope
	for _, d := range affected {
		if !left[d] || !directed && ck.order[d.From] > ck.order[d.To] {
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

// candidates are all larger things, in an order that prefers sites to hosts.
func (ck *checker) candidates(possible []Direction, directed bool) []scope {
	groups := make(map[[2]string]*scope)
	var order [][2]string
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
	label := ck.labels(possible)
	const sites, hosts = "all other sites", "all other hosts"
	for pass := range 4 {
		for _, d := range possible {
			from, to := ck.siteOf(d.From), ck.siteOf(d.To)
			fromAlone, toAlone := alone(label, from, d.From), alone(label, to, d.To)
			if pass == 0 {
				put(d, "all hosts", "")
			}
			switch {
			case pass == 0 && from == to:
				put(d, "the hosts of site "+from, "")
			case pass == 0 && from != to:
				put(d, label[from], label[to], append(fromAlone, toAlone...)...)
			case pass == 1 && from != to:
				put(d, label[from], sites, fromAlone...)
				put(d, sites, label[to], toAlone...)
			case pass == 2:
				put(d, d.From, label[to], d.From)
				put(d, label[from], d.To, d.To)
			case pass == 3:
				put(d, d.From, hosts, d.From)
				put(d, hosts, d.To, d.To)
			}
		}
	}
	var all []scope
	for _, key := range order {
		g := groups[key]
		if !directed { // "site a" and "all other sites", not the other way round
			if g.from == sites || g.from == hosts || g.from == "" {
				g.from, g.to = g.to, g.from
			}
		}
		all = append(all, *g)
	}
	return all
}

// labels name the sites: by their only host that was measured where there is one.
func (ck *checker) labels(possible []Direction) map[string]string {
	label := make(map[string]string)
	for _, d := range possible {
		for _, host := range []string{d.From, d.To} {
			site := ck.siteOf(host)
			if known, ok := label[site]; ok && known != host {
				label[site] = "site " + site
			} else {
				label[site] = host
			}
		}
	}
	return label
}

// alone is the host if the site is named by it.
func alone(label map[string]string, site, host string) []string {
	if label[site] == host {
		return []string{host}
	}
	return nil
}

func (ck *checker) siteOf(host string) string { return ck.reports[host].Site }

// addNetwork adds a finding for each scope. text may contain one %s for the phrase of the scope.
func (ck *checker) addNetwork(id string, severity Severity, scopes []scope, directed bool, text string, fix func(*scope) string) {
	for _, s := range scopes {
		f := Finding{ID: id, Severity: severity, Pairs: s.directions, Text: fmt.Sprintf(text, s.phrase(directed)), Fix: fix(&s)}
		slices.SortFunc(f.Pairs, func(a, b Direction) int {
			return cmp.Or(ck.order[a.From]-ck.order[b.From], ck.order[a.To]-ck.order[b.To])
		})
		if f.Hosts = slices.Clone(s.hosts); len(f.Hosts) == 0 {
			for _, d := range f.Pairs {
				f.Hosts = append(f.Hosts, d.From, d.To)
			}
		}
		slices.SortFunc(f.Hosts, func(a, b string) int { return ck.order[a] - ck.order[b] })
		f.Hosts = slices.Compact(f.Hosts)
		ck.findings = append(ck.findings, f)
	}
}
