package placement

import (
	"cmp"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
)

// maxSteps bounds each of the two searches. It counts comparisons of RTTs and not time, so the result is reproducible.
const maxSteps = 10_000_000

// amount is a number of pods, of CPUs and of bytes of memory.
type amount [3]float64

func (a amount) plus(b amount) amount {
	return amount{a[0] + b[0], a[1] + b[1], a[2] + b[2]}
}

// share returns the largest share of a capacity that a needs.
func (a amount) share(capacity amount) (share float64) {
	for i := range a {
		share = max(share, a[i]/max(1, capacity[i]))
	}
	return share
}

// demand is the pods of one site that may use the same groups of nodes. They all get the same group.
type demand struct {
	site    int
	allowed []int // groups; not empty
	amount  amount
}

// problem is the choice of a group of nodes for each demand.
type problem struct {
	demands  []demand
	capacity []amount          // by group
	real     [][]time.Duration // RTTs between groups
	target   [][]time.Duration // RTTs between sites
}

// excess returns by how much the real RTT between two demands in these groups misses their target.
func (p *problem) excess(a, groupOfA, b, groupOfB int) time.Duration {
	target := p.target[p.demands[a].site][p.demands[b].site]
	return max(0, p.real[groupOfA][groupOfB]-target-planetapi.Tolerance(target))
}

// cost is zero if a choice fits. Overflow is worse than excess, because the scheduler puts those pods anywhere.
type cost struct {
	overflow float64 // shares of capacity above 1
	excess   time.Duration
}

func (c cost) compare(other cost) int {
	return cmp.Or(cmp.Compare(c.overflow, other.overflow), cmp.Compare(c.excess, other.excess))
}

// search is a branch and bound over the groups of the demands.
type search struct {
	*problem
	order  []int // of demands
	spread bool
	steps  int

	groups, best []int // by demand
	used         []amount
	bestCost     cost
}

// solve returns the group of each demand. The first search spreads the load as far as the targets allow. In a large
// problem that can leave no group for a later site, so the second search fills the largest groups first.
func (p *problem) solve() []int {
	s := search{problem: p, order: p.ordered(), groups: make([]int, len(p.demands)), used: make([]amount, len(p.capacity))}
	for _, s.spread = range []bool{true, false} {
		s.steps = 0
		s.extend(0, cost{})
	}
	return s.best
}

// ordered puts the demands without a choice first, and then always the demand with the lowest target RTT to an earlier
// demand, so that a conflict shows soon after its cause.
func (p *problem) ordered() (order []int) {
	var left []int
	nearest := make([]time.Duration, len(p.demands))
	for i := range p.demands {
		left, nearest[i] = append(left, i), 1<<63-1
	}
	for len(left) > 0 {
		next := slices.MinFunc(left, func(a, b int) int {
			return cmp.Or(cmp.Compare(min(2, len(p.demands[a].allowed)), min(2, len(p.demands[b].allowed))), cmp.Compare(nearest[a], nearest[b]))
		})
		order, left = append(order, next), slices.DeleteFunc(left, func(i int) bool { return i == next })
		for _, i := range left {
			nearest[i] = min(nearest[i], p.target[p.demands[i].site][p.demands[next].site])
		}
	}
	return order
}

// extend tries the groups for the demand at a position of the order. The earlier demands have a group, at a cost.
func (s *search) extend(position int, before cost) {
	if position == len(s.order) {
		s.best, s.bestCost = slices.Clone(s.groups), before
		return
	}
	type option struct {
		group int
		cost  cost
		load  float64
	}
	i := s.order[position]
	var options []option
	for _, g := range s.demands[i].allowed {
		o, after := option{group: g, cost: before}, s.used[g].plus(s.demands[i].amount)
		o.cost.overflow += max(1, after.share(s.capacity[g])) - max(1, s.used[g].share(s.capacity[g]))
		for _, j := range s.order[:position] {
			o.cost.excess += s.excess(i, g, j, s.groups[j])
		}
		if o.load = -s.capacity[g][1]; s.spread {
			o.load = after[0] / max(1, s.capacity[g][1]) // pods for each CPU: requests say little about an experiment's load
		}
		options, s.steps = append(options, o), s.steps+position+1
	}
	slices.SortStableFunc(options, func(a, b option) int { return cmp.Or(a.cost.compare(b.cost), cmp.Compare(a.load, b.load)) })
	for n, o := range options {
		if s.best != nil && o.cost.compare(s.bestCost) >= 0 || n > 0 && s.steps > maxSteps {
			return
		}
		used := s.used[o.group]
		s.groups[i], s.used[o.group] = o.group, used.plus(s.demands[i].amount)
		s.extend(position+1, o.cost)
		s.used[o.group] = used
	}
}
