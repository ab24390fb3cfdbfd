package imported

import (
	"fmt"
	"strings"
	"testing"
)

func TestLinesAreSplitAsAShellDoes(t *testing.T) {
	tests := map[string]string{
		"a b  c":                 "[a b c]",
		`a 'b c' ''`:             "[a b c ]",
		`a 'it'\''s'`:            "[a it's]",
		`a "b \" 'c'"`:           `[a b " 'c']`,
		`a\ b`:                   "[a b]",
		"a # b":                  "[a]",
		"a#b":                    "[a#b]",
		"'a":                     "a quote is not closed",
		strings.Repeat("a ", 40): "the line has more words than any command",
	}
	for line, want := range tests {
		words, problem := Split(line)
		got := fmt.Sprint(words)
		if problem != "" {
			got = problem
		}
		if got != want {
			t.Errorf("%q: %s, want %s", line, got, want)
		}
	}
}
