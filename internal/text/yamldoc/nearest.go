package yamldoc

import (
	"slices"
	"strings"
)

// Nearest returns the word that was probably meant, or "". meant is as in Reader.
func Nearest(word string, among []string, meant map[string]string) string {
	plain := fold(word)
	if i := slices.IndexFunc(among, func(a string) bool { return fold(a) == plain }); i >= 0 {
		return among[i]
	}
	if other := meant[plain]; slices.Contains(among, other) {
		return other
	}
	best, least := "", 3 // edits; two of them are still a typo
	for _, a := range among {
		if d := distance(plain, fold(a)); d < least && 2*d < len(a) {
			best, least = a, d
		}
	}
	return best
}

// fold makes node_ip, node-ip and nodeIP the same.
func fold(word string) string {
	return strings.NewReplacer("_", "", "-", "", " ", "", ".", "").Replace(strings.ToLower(Short(word)))
}

// distance is the number of single letters that must be added, dropped or
// changed, or neighbours swapped, to make b of a.
func distance(a, b string) int {
	x, y := []rune(a), []rune(b)
	rows := make([][]int, len(x)+1)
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
			if i > 1 && j > 1 && x[i-1] == y[j-2] && x[i-2] == y[j-1] {
				d = min(d, rows[i-2][j-2]+1)
			}
			rows[i][j] = d
		}
	}
	return rows[len(x)][len(y)]
}
