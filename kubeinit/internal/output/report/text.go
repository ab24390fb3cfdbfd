package report

import (
	"strings"
	"unicode/utf8"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// Text is one line of text that is safe to print on a terminal, whatever its source. New sanitises a string, and
// encoding and decoding as JSON do the same.
type Text string

// maxText is the length of the longest text, in bytes.
const maxText = 2000

// New turns any string into one line of at most 2000 bytes. It replaces the characters that a terminal might interpret,
// or that change how other characters look.
func New(s string) Text {
	const ellipsis = "…"
	s = cli.Plain(strings.TrimSpace(strings.ToValidUTF8(s, "·")))
	if len(s) <= maxText {
		return Text(s)
	}
	end := maxText - len(ellipsis)
	for !utf8.RuneStart(s[end]) {
		end--
	}
	return Text(s[:end] + ellipsis)
}

// News applies New to each string of a list.
func News[S ~string](list []S) []Text {
	var out []Text
	for _, s := range list {
		out = append(out, New(string(s)))
	}
	return out
}

// MarshalText returns the text, sanitised by New.
func (t Text) MarshalText() ([]byte, error) { return []byte(New(string(t))), nil }

// UnmarshalText accepts any text, and sanitises it with New.
func (t *Text) UnmarshalText(b []byte) error {
	*t = New(string(b))
	return nil
}
