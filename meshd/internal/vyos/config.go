package vyos

import (
	"maps"
	"slices"
	"strings"
)

// Bounds of what Import reads. A router's whole configuration has some
// thousand lines; the longest hold certificates.
const (
	maxDepth = 24 // of braces; VyOS has no more than 12
	maxLines = 100_000
)

// node is a level of a router's configuration: what follows a word, and the
// line that set it.
type node struct {
	children map[string]*node
	line     int
}

// get follows words; nil if they are not there.
func (n *node) get(words ...string) *node {
	for _, w := range words {
		if n == nil {
			return nil
		}
		n = n.children[w]
	}
	return n
}

// values are the words that follow, in order of their lines.
func (n *node) values() []string {
	if n == nil {
		return nil
	}
	return slices.SortedFunc(maps.Keys(n.children), func(a, b string) int {
		if d := n.children[a].line - n.children[b].line; d != 0 {
			return d
		}
		return strings.Compare(a, b)
	})
}

// value is the only word that follows, or empty. The line is where it stands.
func (n *node) value(words ...string) (string, int) {
	n = n.get(words...)
	all := n.values()
	if len(all) == 0 {
		return "", 0
	}
	last := all[len(all)-1] // as a router takes a value that is set twice
	return last, n.children[last].line
}

func (n *node) at(words ...string) int {
	if n = n.get(words...); n != nil {
		return n.line
	}
	return 0
}

// add adds a line's words. The last one gets the line even if it is there: of
// two values the one that was set last holds.
func (n *node) add(words []string, line int) {
	for i, w := range words {
		next := n.children[w]
		if next == nil {
			if n.children == nil {
				n.children = make(map[string]*node)
			}
			next = &node{line: line}
			n.children[w] = next
		}
		if n = next; i == len(words)-1 {
			n.line = line
		}
	}
}

// remove takes out what the words lead to, and reports whether it was there.
func (n *node) remove(words []string) bool {
	last := len(words) - 1
	if n = n.get(words[:last]...); n == nil || n.children[words[last]] == nil {
		return false
	}
	delete(n.children, words[last])
	return true
}
