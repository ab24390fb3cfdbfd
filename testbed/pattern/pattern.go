// Package pattern compiles regular expressions at their first use. An expression with a counted repetition takes up to
// 200 KiB, which the two processes of the test bed in every pod would otherwise allocate at their start.
package pattern

import (
	"regexp"
	"sync"
)

// Matcher returns the method MatchString of an expression, which must be valid.
func Matcher(expression string) func(string) bool {
	compiled := sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(expression) })
	return func(text string) bool { return compiled().MatchString(text) }
}
