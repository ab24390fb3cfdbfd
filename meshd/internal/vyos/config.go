package vyos

import (
	"maps"
	"slices"
	"strings"
)

// The limits of what Import reads. A router's whole configuration has some thousand lines, and the longest lines hold
// certificates.
const (
	maxDepth = 24 // of braces; VyOS has no more than 12
	maxLines = 100_000
)

// node is one word in the tree of a router's configuration. The command "set a b c" gives the path a, b, c from the root,
// so a value is a node too. The methods that only read accept a nil node.
type node struct {
	children map[string]*node // by the word that follows
	line     int              // the line that set the node
}

// get returns the node at a path below n, or nil.
func (n *node) get(words ...string) *node {
	for _, w := range words {
		if n == nil {
			return nil
		}
		n = n.children[w]
	}
	return n
}

// values returns the words of n's children, in the order of their lines.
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

// value returns the value of the setting at a path below n, and the line of the value. Without a value, it returns "" and 0.
func (n *node) value(words ...string) (string, int) {
	n = n.get(words...)
	all := n.values()
	if len(all) == 0 {
		return "", 0
	}
	last := all[len(all)-1] // if a value is set twice, a router keeps the last value
	return last, n.children[last].line
}

// lineOf returns the line of the node at a path below n, or 0.
func (n *node) lineOf(words ...string) int {
	if n = n.get(words...); n != nil {
		return n.line
	}
	return 0
}

// add creates the nodes of a path below n. The last node gets the line even if that node exists already, so that the
// value that was set last wins.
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
		n = next
		if i == len(words)-1 {
			n.line = line
		}
	}
}

// remove deletes the node at a path below n, and reports whether the node existed.
func (n *node) remove(words []string) bool {
	last := len(words) - 1
	parent := n.get(words[:last]...)
	if parent == nil || parent.children[words[last]] == nil {
		return false
	}
	delete(parent.children, words[last])
	return true
}
