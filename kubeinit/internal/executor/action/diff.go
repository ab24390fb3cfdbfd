package action

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"
)

// These limits bound the diff that a plan shows.
const (
	diffLines   = 40   // the most lines that are shown
	diffCompare = 1000 // the most lines of a file that is compared line by line
	diffAround  = 2    // unchanged lines around changes
)

// diff returns a line diff with the prefixes "-", "+" and " ". It truncates long diffs, and shows only a digest of
// binary files.
func diff(old, fresh []byte) string {
	if bytes.Equal(old, fresh) { // for example, a new file that is empty
		return fmt.Sprintf("%d bytes", len(fresh))
	}
	for _, side := range [][]byte{old, fresh} {
		if !utf8.Valid(side) || bytes.IndexByte(side, 0) >= 0 {
			return fmt.Sprintf("%d bytes, sha256 %x", len(fresh), sha256.Sum256(fresh))
		}
	}
	a, b := splitLines(old), splitLines(fresh)
	if len(a) > diffCompare || len(b) > diffCompare {
		return fmt.Sprintf("%d lines instead of %d, sha256 %x", len(b), len(a), sha256.Sum256(fresh))
	}
	lines := excerpt(diffByLine(a, b))
	if more := len(lines) - diffLines; more > 0 {
		lines = append(lines[:diffLines], fmt.Sprintf("… %d more lines", more))
	}
	return strings.Join(lines, "\n")
}

// splitLines returns the lines of text without their newlines. It adds a remark to a last line that has no newline.
func splitLines(text []byte) []string {
	lines := strings.SplitAfter(string(text), "\n")
	if last := len(lines) - 1; lines[last] == "" {
		lines = lines[:last]
	} else {
		lines[last] += " (no newline at the end)"
	}
	for i := range lines {
		lines[i] = strings.TrimSuffix(lines[i], "\n")
	}
	return lines
}

// diffByLine returns a minimal diff. Each line has the prefix " " if it is in both inputs, "-" if it is only in a, and
// "+" if it is only in b.
func diffByLine(a, b []string) []string {
	// common[i][j] is the length of the longest common subsequence of a[i:] and b[j:].
	common := make([][]int, len(a)+1)
	for i := range common {
		common[i] = make([]int, len(b)+1)
	}
	for i := range slices.Backward(a) {
		for j := range slices.Backward(b) {
			if a[i] == b[j] {
				common[i][j] = common[i+1][j+1] + 1
			} else {
				common[i][j] = max(common[i+1][j], common[i][j+1])
			}
		}
	}
	// Walk through both inputs. Where the lines differ, take the step that leaves the longer common subsequence.
	var out []string
	i, j := 0, 0
	for i < len(a) || j < len(b) {
		switch {
		case i < len(a) && j < len(b) && a[i] == b[j]:
			out = append(out, " "+a[i])
			i, j = i+1, j+1
		case i < len(a) && (j == len(b) || common[i+1][j] >= common[i][j+1]):
			out = append(out, "-"+a[i])
			i++
		default:
			out = append(out, "+"+b[j])
			j++
		}
	}
	return out
}

// excerpt replaces each run of unchanged lines that are far from a change with one "…".
func excerpt(lines []string) []string {
	near := make([]bool, len(lines))
	for i, line := range lines {
		if line[0] == ' ' {
			continue
		}
		for j := max(0, i-diffAround); j <= min(len(lines)-1, i+diffAround); j++ {
			near[j] = true
		}
	}
	var out []string
	for i, line := range lines {
		switch {
		case near[i]:
			out = append(out, line)
		case i == 0 || near[i-1]: // the first line of a run that is left out
			out = append(out, "…")
		}
	}
	return out
}
