package textfmt

import (
	"fmt"
	"strings"
)

// List joins the first limit items and counts the other items: "a, b and 3 more".
func List[T any](items []T, limit int) string {
	return Abbreviate(items, limit, ", ", " and ")
}

// Abbreviate is [List] with other separators: sep stands between the items, and lastSep before the count.
// With ", " for both, the result is "a, b, 3 more".
func Abbreviate[T any](items []T, limit int, sep, lastSep string) string {
	return Partial(items[:min(len(items), limit)], len(items), sep, lastSep)
}

// Partial is [Abbreviate] for a caller that has kept only the first items, out of total items.
// Each item is formatted by [fmt.Sprint].
func Partial[T any](first []T, total int, sep, lastSep string) string {
	words := make([]string, len(first))
	for i, item := range first {
		words[i] = fmt.Sprint(item)
	}
	text := strings.Join(words, sep)
	if total <= len(first) {
		return text
	}
	return fmt.Sprintf("%s%s%d more", text, lastSep, total-len(first))
}

// Enumerate joins all words, with the conjunction before the last word: "a, b or c".
func Enumerate(words []string, conjunction string) string {
	if len(words) < 2 {
		return strings.Join(words, "")
	}
	last := len(words) - 1
	return strings.Join(words[:last], ", ") + " " + conjunction + " " + words[last]
}
