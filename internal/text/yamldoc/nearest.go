package yamldoc

import (
	"slices"
	"strings"
)

// Nearest returns the element of among that the user probably meant by word, or "". It prefers an element that differs
// only in case and punctuation, then the synonym in meant (see Reader.Meant), and then the element with the fewest typos.
func Nearest(word string, among []string, meant map[string]string) string {
	plain := fold(word)
	if i := slices.IndexFunc(among, func(a string) bool { return fold(a) == plain }); i >= 0 {
		return among[i]
	}
	if other := meant[plain]; slices.Contains(among, other) {
		return other
	}
	const maxTypos = 2
	best, bestDistance := "", maxTypos+1
	for _, a := range among {
		d := distance(plain, fold(a))
		if d < bestDistance && 2*d < len(a) { // the typos must be fewer than half of the letters
			best, bestDistance = a, d
		}
	}
	return best
}

// fold makes node_ip, node-ip and nodeIP the same.
func fold(word string) string {
	return strings.NewReplacer("_", "", "-", "", " ", "", ".", "").Replace(strings.ToLower(Short(word)))
}

// distance returns the number of edits that turn a into b. An edit inserts, deletes or replaces one letter, or swaps two
// adjacent letters.
func distance(a, b string) int {
	x, y := []rune(a), []rune(b)
	rows := make([][]int, len(x)+1) // rows[i][j] is the distance between x[:i] and y[:j]
	for i := range rows {
		rows[i] = make([]int, len(y)+1)
		rows[i][0] = i
	}
	for j := range rows[0] {
		rows[0][j] = j
	}
	for i := 1; i <= len(x); i++ {
		for j := 1; j <= len(y); j++ {
			change := rows[i-1][j-1]
			if x[i-1] != y[j-1] {
				change++
			}
			d := min(rows[i-1][j]+1, rows[i][j-1]+1, change)
			swapped := i > 1 && j > 1 && x[i-1] == y[j-2] && x[i-2] == y[j-1]
			if swapped {
				d = min(d, rows[i-2][j-2]+1)
			}
			rows[i][j] = d
		}
	}
	return rows[len(x)][len(y)]
}
