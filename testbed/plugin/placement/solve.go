package placement

import (
	"cmp"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

// maxSteps bounds each of the two searches. It counts comparisons of RTTs and not time, so the result is reproducible.
const maxSteps = 10_000_000

// amount is a number of pods, of CPUs and of bytes of memory, each in the unit of quota.Quantity.
type amount [3]float64

func (a amount) pods() float64 { return a[0] }
func (a amount) cpus() float64 { return a[1] }

func (a amount) plus(b amount) amount {
	return amount{a[0] + b[0], a[1] + b[1], a[2] + b[2]}
}

// share returns the largest fraction that a takes of any of the three resources in capacity. Above 1, a does not fit.
func (a amount) share(capacity amount) (share float64) {
	for i := range a {
		share = max(share, a[i]/max(1, capacity[i]))
	}
	return share
}

// demand is the pods of one site that may use the same groups of nodes. They all get the same group.
type demand struct {
	site    int    // an index of problem.target
	allowed []int  // the groups that the pods may use; not empty
	amount  amount // what the pods request together
}

// problem is the choice of a group of nodes for each demand.
type problem struct {
	demands  []demand
	capacity []amount          // by group
	real     [][]time.Duration // RTTs between groups
	target   [][]time.Duration // RTTs between sites
}

// excess returns by how much the real RTT between the demands a and b would exceed their target and its tolerance,
// if they had these groups. The result is 0 if the RTT fits.
func (p *problem) excess(a, groupOfA, b, groupOfB int) time.Duration {
	target := p.target[p.demands[a].site][p.demands[b].site]
	return max(0, p.real[groupOfA][groupOfB]-target-planetapi.Tolerance(target))
}

// cost rates a choice of groups, and is zero if the choice fits. Any overflow is worse than any excess, because the
// scheduler puts pods that exceed their group on any node.
type cost struct {
	overflow float64       // the sum over all groups of the share of their capacity that is needed beyond 1
	excess   time.Duration // the sum of problem.excess over all pairs of demands
}

func (c cost) compare(other cost) int {
	return cmp.Or(cmp.Compare(c.overflow, other.overflow), cmp.Compare(c.excess, other.excess))
}

// search is a branch and bound over the groups of the demands. It gives one demand after another a group, depth first.
// A further demand can only add cost, so the search leaves a branch that costs as much as the best complete choice.
type search struct {
	*problem
	order  []int // the indexes of the demands, in the order in which they get a group
	spread bool  // among groups of equal cost, try the least loaded group first; otherwise the group with the most CPUs
	steps  int   // counts towards maxSteps

	groups, best []int    // the group of each demand, in the current choice and in the best complete choice so far
	used         []amount // what the current choice takes of each group
	bestCost     cost
}

// solve returns the group of each demand. It searches twice, and keeps the cheapest choice.
// The first search spreads the load as far as the targets allow. In a large problem, that can leave no fitting group
// for a later site, so the second search fills the largest groups first.
func (p *problem) solve() []int {
	s := search{problem: p, order: p.ordered(), groups: make([]int, len(p.demands)), used: make([]amount, len(p.capacity))}
	for _, s.spread = range []bool{true, false} {
		s.steps = 0
		s.extend(0, cost{})
	}
	return s.best
}

// ordered returns the indexes of the demands in the order of the search. The demands with a single allowed group come
// first. Among the other demands, the next is always the demand with the lowest target RTT to any earlier demand.
// Low targets are the hardest to meet, so a bad choice shows soon after the search has made it.
func (p *problem) ordered() (order []int) {
	var left []int
	nearest := make([]time.Duration, len(p.demands)) // each demand's lowest target RTT to a demand in order
	for i := range p.demands {
		left = append(left, i)
		nearest[i] = 1<<63 - 1 // the largest Duration
	}
	choices := func(i int) int { return min(2, len(p.demands[i].allowed)) } // one, or several
	for len(left) > 0 {
		next := slices.MinFunc(left, func(a, b int) int {
			return cmp.Or(cmp.Compare(choices(a), choices(b)), cmp.Compare(nearest[a], nearest[b]))
		})
		order = append(order, next)
		left = slices.DeleteFunc(left, func(i int) bool { return i == next })
		for _, i := range left {
			nearest[i] = min(nearest[i], p.target[p.demands[i].site][p.demands[next].site])
		}
	}
	return order
}

// extend tries each allowed group for the demand at a position of the order, and recurses to the next position.
// The earlier demands have their groups already, and before is the cost of those groups.
// After maxSteps, extend tries only the best option at each position, so that the search still ends with a complete choice.
func (s *search) extend(position int, before cost) {
	if position == len(s.order) {
		s.best, s.bestCost = slices.Clone(s.groups), before
		return
	}
	i := s.order[position]
	for rank, o := range s.options(position, before) {
		cannotImprove := s.best != nil && o.cost.compare(s.bestCost) >= 0
		isOutOfSteps := rank > 0 && s.steps > maxSteps
		if cannotImprove || isOutOfSteps {
			return // the options are sorted by cost, so the same holds for all later options
		}
		used := s.used[o.group]
		s.groups[i] = o.group
		s.used[o.group] = used.plus(s.demands[i].amount)
		s.extend(position+1, o.cost)
		s.used[o.group] = used
	}
}

// option is a group that a demand could get.
type option struct {
	group int
	cost  cost    // of the choice so far, with this group
	load  float64 // orders options of equal cost; the lowest comes first
}

// options returns the options of the demand at a position of the order, with the best option first.
func (s *search) options(position int, before cost) (options []option) {
	i := s.order[position]
	for _, g := range s.demands[i].allowed {
		o := option{group: g, cost: before}
		after := s.used[g].plus(s.demands[i].amount)
		// The overflow grows by the part of this demand that lies beyond the group's capacity, which is a share of 1.
		o.cost.overflow += max(1, after.share(s.capacity[g])) - max(1, s.used[g].share(s.capacity[g]))
		for _, j := range s.order[:position] {
			o.cost.excess += s.excess(i, g, j, s.groups[j])
		}
		if s.spread {
			o.load = after.pods() / max(1, s.capacity[g].cpus()) // counts pods, because requests say little about an experiment's load
		} else {
			o.load = -s.capacity[g].cpus()
		}
		options = append(options, o)
		s.steps += position + 1 // the comparisons above, and a step for the option itself
	}
	slices.SortStableFunc(options, func(a, b option) int { return cmp.Or(a.cost.compare(b.cost), cmp.Compare(a.load, b.load)) })
	return options
}
