package placement

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// newProblem has sites and groups at random places on a line, and groups that hold some sites each.
func newProblem(seed uint64, sites, groups int, sitesInGroup float64) *problem {
	random := rand.New(rand.NewPCG(seed, 0))
	line := func(size int) [][]time.Duration {
		places := random.Perm(300)
		return square(size, func(a, b int) time.Duration { return (time.Duration(places[a]-places[b]) * time.Millisecond).Abs() })
	}
	p := &problem{real: line(groups), target: line(sites), capacity: slices.Repeat([]amount{{sitesInGroup, 1, 1}}, groups)}
	for site := range sites {
		p.demands = append(p.demands, demand{site, random.Perm(groups), amount{1}})
	}
	return p
}

func (p *problem) costOf(groups []int) (c cost) {
	used := make([]amount, len(p.capacity))
	for a, g := range groups {
		used[g] = used[g].plus(p.demands[a].amount)
		for b, other := range groups[:a] {
			c.excess += p.excess(a, g, b, other)
		}
	}
	for g, u := range used {
		c.overflow += max(0, u.share(p.capacity[g])-1)
	}
	return c
}

func TestSmallProblemsGetTheBestChoice(t *testing.T) {
	for seed := range uint64(100) {
		p, groups := newProblem(seed, 6, 3, float64(int(1)<<(seed%3))), make([]int, 6)
		got := p.costOf(p.solve())
		for n := range 729 { // 3 to the power of 6
			for i := range groups {
				groups[i], n = n%3, n/3
			}
			if c := p.costOf(groups); c.compare(got) < 0 {
				t.Fatalf("seed %d: the choice costs %v, but %v costs %v", seed, got, groups, c)
			}
		}
	}
}

func TestLargeProblemFitsIfOneGroupHoldsAllPods(t *testing.T) {
	p := newProblem(1, 256, 256, 1)
	p.capacity[77] = amount{256, 256, 1}
	if groups := p.solve(); p.costOf(groups) != (cost{}) || !slices.Equal(groups, p.solve()) {
		t.Errorf("cost %v, or the choice differs the second time", p.costOf(groups))
	}
}

func BenchmarkSolveWithoutAFit(b *testing.B) {
	p := newProblem(1, 256, 256, 1)
	for b.Loop() {
		p.solve()
	}
}
