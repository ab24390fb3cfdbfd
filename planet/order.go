package planet

import (
	"cmp"
	"slices"
)

// overwrite describes a change without effect. lost is its index in Changes, and by is the index of the change that replaces it.
type overwrite struct{ lost, by int }

// overwritten returns the changes that have no effect, in the order of the file. Such a change is replaced in each of its
// directions by a later change with the same time. For example, a link from a to b is replaced by a later link from b to a,
// unless that link is one-way. A change that is replaced by an equal Link is harmless, and is left out.
// order has the indexes of p.Changes, sorted by time.
func (p *Planet) overwritten(order []int) (out []overwrite) {
	n := len(p.Sites)
	index := make(map[string]int)
	for i, s := range p.Sites {
		index[s.Name] = i
	}
	// The loop goes backwards, so among the changes with the same time and direction it meets the effective change first.
	// effective is a matrix with an entry for each direction. The entry is 1 + the index of the last effective change that
	// the loop has met for that direction, or 0 if there is none.
	effective := make([]int32, n*n)
	for _, i := range slices.Backward(order) {
		c := &p.Changes[i]
		from, to := index[c.From], index[c.To]
		forward, reverse := &effective[from*n+to], &effective[to*n+from]
		isSetAtSameTime := func(entry *int32) bool { return *entry > 0 && p.Changes[*entry-1].At == c.At }
		forwardReplaced := isSetAtSameTime(forward)
		if !forwardReplaced {
			*forward = int32(i + 1)
		}
		if !c.OneWay && !isSetAtSameTime(reverse) { // the change takes effect in the reverse direction
			*reverse = int32(i + 1)
			continue
		}
		by := int(*forward - 1)
		if forwardReplaced && p.Changes[by].Link != c.Link {
			out = append(out, overwrite{lost: i, by: by})
		}
	}
	slices.SortFunc(out, func(a, b overwrite) int { return a.lost - b.lost })
	return out
}

// timeOrder returns the indexes of changes in the order of a stable sort by time. Sorting the changes themselves
// would move each of them many times.
func timeOrder(changes []Change) []int {
	order := make([]int, len(changes))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int { return cmp.Or(cmp.Compare(changes[a].At, changes[b].At), a-b) })
	return order
}

// permute moves changes[order[i]] to changes[i], in place. It overwrites order.
func permute(changes []Change, order []int) {
	// Follow each cycle of the permutation. order[i] = i marks a position as finished.
	for start := range order {
		i := start
		for order[i] != start {
			next := order[i]
			changes[i], changes[next] = changes[next], changes[i]
			order[i] = i
			i = next
		}
		order[i] = i
	}
}
