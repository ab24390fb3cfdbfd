package model

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// maxForwards leaves room for the other flows of a rootless member, which can forward 256 ports.
const maxForwards = 200

// An edge is a case in which a rule just matches, or fails to match in exactly one field.
type edge struct {
	rule        *rule
	enforcement string // the kind of filter
	field       string // that does not match; empty if all fields match
	kind        scenario.Value
	protocol    string
	family      int
	value       int // a port, or the index of a member of a group
}

// edgeFinder selects one flow for each edge.
type edgeFinder struct {
	*Model
	covered  map[edge]bool
	forwards map[string]int
}

// Edges returns, for each step of a scenario, flows at the edges of the rules that the step has put into force: the ends of
// each port range and the adjacent ports, each member of a group, and other sources, destinations and protocols. The
// verdict of each flow would change if its rule matched wrongly.
func Edges(sc scenario.Scenario) [][]scenario.Flow {
	return newEdgeFinder(sc).find()
}

func newEdgeFinder(sc scenario.Scenario) edgeFinder {
	return edgeFinder{New(sc), make(map[edge]bool), make(map[string]int)}
}

func (e edgeFinder) find() [][]scenario.Flow {
	pairs := e.scenario.Pairs()
	steps := e.scenario.Steps()
	flows := make([][]scenario.Flow, len(steps))
	for i, step := range steps {
		e.Apply(step)
		e.CatchUp()
		if step.Preparatory || !step.Op.SetsRules() && !step.Op.Is(scenario.JoinSite, scenario.Heal) {
			continue
		}
		for _, f := range pairs {
			if e.Verdict(f).byRules() {
				flows[i] = append(flows[i], e.between(f, inbound)...)
				flows[i] = append(flows[i], e.between(f, outbound)...)
			}
		}
	}
	return flows
}

// between returns the flows between the endpoints of f that cover further edges.
func (e edgeFinder) between(f scenario.Flow, s scope) (flows []scenario.Flow) {
	d := e.enforcer(f, s)
	if d == nil {
		return nil
	}
	p := e.packet(f, s)
	kind := enforcement(f, d)
	for _, r := range slices.Concat(d.local, d.policy.rules) {
		if r.scope != s || r.source(p) < 0 && r.destination(p) < 0 {
			continue
		}
		for _, p.protocol = range f.Protocols() {
			for _, p.port = range r.edgePorts(p.protocol) {
				edges := slices.DeleteFunc(r.edges(p, kind, &f), func(c edge) bool { return e.covered[c] })
				if len(edges) == 0 || !d.dependsOn(r, p) || f.From.Netstack() && e.forwards[f.From.Name] == maxForwards {
					continue
				}
				f.Protocol = p.protocol
				f.Port = uint16(p.port)
				if otherEnd := inbound + outbound - s; !e.allows(f, otherEnd) || !e.Verdict(f).byRules() {
					continue
				}
				for _, c := range edges {
					e.covered[c] = true
				}
				e.forwards[f.From.Name]++
				flows = append(flows, f)
			}
		}
	}
	return flows
}

// enforcement names the kind of filter that a flow meets at a meshd.
func enforcement(f scenario.Flow, d *daemon) string {
	switch {
	case f.To.Is(scenario.Internet):
		return "exit"
	case d.Netstack():
		return "netstack"
	case inSite(f):
		return "within a site"
	}
	return "nftables"
}

// dependsOn reports whether the verdict on a packet would change if the rule matched wrongly.
func (d *daemon) dependsOn(wrong *rule, p *packet) bool {
	return d.allows(func(r *rule) bool { return r.matches(p) }) != d.allows(func(r *rule) bool { return r.matches(p) != (r == wrong) })
}

func (r *rule) edgePorts(protocol string) (ports []int) {
	if protocol == scenario.ICMP {
		return []int{0}
	}
	if r.ports == nil {
		return []int{1, 1024, 65535}
	}
	for _, ends := range r.ports {
		ports = append(ports, max(ends[0]-1, 1), ends[0], ends[1], min(ends[1]+1, 65535))
	}
	return ports
}

// edges returns the edges of the rule at which a packet lies.
func (r *rule) edges(p *packet, enforcement string, f *scenario.Flow) (edges []edge) {
	source := r.source(p)
	destination := r.destination(p)
	if source < 0 {
		edges = append(edges, edge{field: "source", family: f.Family, value: nearest(r.from, p.from)})
	}
	if destination < 0 {
		edges = append(edges, edge{field: "destination", family: f.Family, value: nearest(r.to, p.to)})
	}
	if !r.hasProtocol(p.protocol) {
		edges = append(edges, edge{field: "protocol", protocol: p.protocol})
	}
	if !r.hasPort(p.port) {
		edges = append(edges, edge{field: "port", value: p.port})
	}
	if len(edges) > 1 {
		return nil
	}
	if edges == nil {
		edges = []edge{
			{protocol: p.protocol, family: f.Family},
			{kind: "port", value: p.port},
			{kind: "from " + f.From.Kind, value: source},
			{kind: "to " + f.To.Kind, value: destination},
		}
	}
	for i := range edges {
		edges[i].rule = r
		edges[i].enforcement = enforcement
	}
	return edges
}

// nearest returns the index of a selector that would match if its prefix were one bit shorter, or if only its site or
// only its organisation counted. It returns -1 if there is no such selector.
func nearest(selectors []selector, e end) int {
	return slices.IndexFunc(selectors, func(s selector) bool {
		return s.site == e.site || s.org == e.org || netip.PrefixFrom(s.prefix.Addr(), s.prefix.Bits()-1).Contains(e.addrs[0])
	})
}
