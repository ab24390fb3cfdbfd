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
	to       uint16 // the destination, as an index into Dataset.locations
	mark     byte   // the mark of an ambiguous value such as 1,234, for file.resolveAmbiguous; otherwise 0
	mirrored bool   // copied from the reverse direction
}

// graph has a row for each location, with the samples whose source is that location. While files are read, a row has any
// number of samples for a destination, in any order. The graph is called reduced once reduce has run.
type graph [][]sample

// add appends samples to the row of a location. The graph grows until it has that row, even without samples.
func (g *graph) add(from uint16, samples ...sample) {
	for len(*g) <= int(from) {
		*g = append(*g, nil)
	}
	(*g)[from] = append((*g)[from], samples...)
}

// compareSamples orders samples by destination, and then by delay.
func compareSamples(a, b sample) int {
	if a.to != b.to {
		return int(a.to) - int(b.to)
	}
	return cmp.Compare(a.delay, b.delay)
}

// reduce leaves exactly one sample for each direction of each measured pair, and sorts the rows by destination.
// That sample is the median of the direction's samples. A direction without samples gets a copy of the reverse direction.
// reduce returns the number of directions that had several samples.
func (g graph) reduce() (repeated int) {
	for from, row := range g {
		slices.SortFunc(row, compareSamples)
		medians := row[:0]
		for len(row) > 0 {
			n := 1 // the number of samples with the destination of row[0]
			for n < len(row) && row[n].to == row[0].to {
				n++
			}
			if n > 1 {
				repeated++
			}
			medians = append(medians, mean(row[(n-1)/2], row[n/2])) // For an odd n, both are the middle sample.
			row = row[n:]
		}
		g[from] = medians
	}
	missing := make(graph, len(g)) // The copies are collected apart, because find needs the rows of g to stay sorted.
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
			loops[from] = loop
			g[from] = slices.DeleteFunc(row, func(s sample) bool { return s.to == loop.to })
		}
	}
	return loops
}

func mean(a, b sample) sample {
	return sample{to: a.to, delay: (a.delay + b.delay) / 2, loss: (a.loss + b.loss) / 2}
}

// find returns the sample of one direction, and whether there is such a sample. The graph must be reduced.
func (g graph) find(from, to uint16) (sample, bool) {
	i, ok := slices.BinarySearchFunc(g[from], to, func(s sample, to uint16) int { return int(s.to) - int(to) })
	if !ok {
		return sample{}, false
	}
	return g[from][i], true
}

// pathsTo returns the delay and the loss of the shortest path from each location to a target, by location. The delay is
// infinite where there is no path. The graph must be reduced.
//
// A location that was measured against the target keeps the measured value, even if a path over other locations is
// shorter. Dijkstra's algorithm therefore runs only on the other locations, and costs little if the gaps are few.
func (g graph) pathsTo(target uint16) []sample {
	// A location is settled once its path is final.
	paths, settled := make([]sample, len(g)), make([]bool, len(g))
	for i := range paths {
		paths[i].delay = math.Inf(1)
	}
	paths[target].delay = 0
	settled[target] = true
	for _, s := range g[target] {
		paths[s.to], _ = g.find(s.to, target) // A reduced graph has the reverse of each sample.
		settled[s.to] = true
	}
	// tryHop replaces the path from a location by the path that begins with hop, if that path is shorter.
	tryHop := func(from uint16, hop sample) (shorter bool) {
		rest := paths[hop.to]
		shorter = hop.delay+rest.delay < paths[from].delay
		if shorter {
			paths[from] = sample{delay: hop.delay + rest.delay, loss: 1 - (1-hop.loss)*(1-rest.loss)}
		}
		return shorter
	}
	// Each unsettled location starts with its best hop to a location that already has a path.
	var queue nearestFirst
	for from, row := range g {
		if settled[from] {
			continue
		}
		for _, hop := range row {
			tryHop(uint16(from), hop)
		}
		heap.Push(&queue, sample{to: uint16(from), delay: paths[from].delay})
	}
	// The nearest location is settled next, and may shorten the paths of its neighbours.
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
			hop, _ := g.find(s.to, via) // the reverse of s
			if tryHop(s.to, hop) {
				heap.Push(&queue, sample{to: s.to, delay: paths[s.to].delay})
			}
		}
	}
	return paths
}

// nearestFirst is a heap of locations (sample.to), ordered by the delay of their path to the target.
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
