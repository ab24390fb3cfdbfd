package dataset

import (
	"cmp"
	"container/heap"
	"math"
	"slices"
)

// sample is a measurement of one direction.
type sample struct {
	delay    float64 // one-way, in nanoseconds
	loss     float32
	to       uint16
	mark     byte // of a value such as 1,234, until its file is read
	mirrored bool // copied from the reverse direction
}

// graph has the samples from each location.
type graph [][]sample

func (g *graph) add(from uint16, samples ...sample) {
	for len(*g) <= int(from) {
		*g = append(*g, nil)
	}
	(*g)[from] = append((*g)[from], samples...)
}

func compareSamples(a, b sample) int {
	if a.to != b.to {
		return int(a.to) - int(b.to)
	}
	return cmp.Compare(a.delay, b.delay)
}

// reduce leaves one sample for both directions of each measured pair, ordered by destination: the median, or the
// reverse direction if this one is missing. It returns the number of directions that had several.
func (g graph) reduce() (repeated int) {
	for from, row := range g {
		slices.SortFunc(row, compareSamples)
		medians := row[:0]
		for n := 0; len(row) > 0; row = row[n:] {
			for n = 1; n < len(row) && row[n].to == row[0].to; {
				n++
			}
			if n > 1 {
				repeated++
			}
			medians = append(medians, mean(row[(n-1)/2], row[n/2]))
		}
		g[from] = medians
	}
	missing := make(graph, len(g))
	for from, row := range g {
		for _, s := range row {
			if _, ok := g.find(s.to, uint16(from)); !ok {
				missing.add(s.to, sample{delay: s.delay, loss: s.loss, to: uint16(from), mirrored: true})
			}
		}
	}
	for from, row := range missing {
		g.add(uint16(from), row...)
		slices.SortFunc(g[from], compareSamples)
	}
	return repeated
}

// takeLoops removes the sample from each location to itself from a reduced graph, and returns these by location.
func (g graph) takeLoops() []sample {
	loops := make([]sample, len(g))
	for from, row := range g {
		if loop, ok := g.find(uint16(from), uint16(from)); ok {
			loops[from], g[from] = loop, slices.DeleteFunc(row, func(s sample) bool { return s.to == loop.to })
		}
	}
	return loops
}

func mean(a, b sample) sample {
	return sample{to: a.to, delay: (a.delay + b.delay) / 2, loss: (a.loss + b.loss) / 2}
}

// find needs a reduced graph.
func (g graph) find(from, to uint16) (sample, bool) {
	i, ok := slices.BinarySearchFunc(g[from], to, func(s sample, to uint16) int { return int(s.to) - int(to) })
	if !ok {
		return sample{}, false
	}
	return g[from][i], true
}

// pathsTo returns the shortest path from each location to a target, with an infinite delay where there is none. A
// location that was measured against the target keeps that value. So this is Dijkstra's algorithm on the others alone,
// and costs little where gaps are few.
func (g graph) pathsTo(target uint16) []sample {
	paths, settled := make([]sample, len(g)), make([]bool, len(g))
	for i := range paths {
		paths[i].delay = math.Inf(1)
	}
	paths[target].delay, settled[target] = 0, true
	for _, s := range g[target] {
		paths[s.to], _ = g.find(s.to, target)
		settled[s.to] = true
	}
	relax := func(from uint16, hop sample) (shorter bool) {
		rest := paths[hop.to]
		if shorter = hop.delay+rest.delay < paths[from].delay; shorter {
			paths[from] = sample{delay: hop.delay + rest.delay, loss: 1 - (1-hop.loss)*(1-rest.loss)}
		}
		return shorter
	}
	var queue nearestFirst
	for from, row := range g {
		if settled[from] {
			continue
		}
		for _, hop := range row {
			relax(uint16(from), hop)
		}
		heap.Push(&queue, sample{to: uint16(from), delay: paths[from].delay})
	}
	for len(queue) > 0 {
		via := heap.Pop(&queue).(sample).to
		if settled[via] {
			continue
		}
		settled[via] = true
		for _, s := range g[via] {
			if settled[s.to] {
				continue
			}
			if hop, _ := g.find(s.to, via); relax(s.to, hop) {
				heap.Push(&queue, sample{to: s.to, delay: paths[s.to].delay})
			}
		}
	}
	return paths
}

// nearestFirst is a heap of locations by delay.
type nearestFirst []sample

func (q nearestFirst) Len() int           { return len(q) }
func (q nearestFirst) Less(i, j int) bool { return q[i].delay < q[j].delay }
func (q nearestFirst) Swap(i, j int)      { q[i], q[j] = q[j], q[i] }
func (q *nearestFirst) Push(s any)        { *q = append(*q, s.(sample)) }
func (q *nearestFirst) Pop() any {
	last := (*q)[len(*q)-1]
	*q = (*q)[:len(*q)-1]
	return last
}
