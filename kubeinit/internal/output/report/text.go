package report

import (
	"strings"
	"unicode/utf8"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// Text is text on one line that is safe to print, from wherever it comes: New makes
// it so, and so do reading and writing its JSON form.
type Text string

// maxText is the length of the longest text, in bytes.
const maxText = 2000

// New makes any text one line of at most 2000 bytes. Characters that a terminal might
// obey, or that change how others look, are replaced.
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

// News makes texts of all strings of a list.
func News[S ~string](list []S) []Text {
	var out []Text
	for _, s := range list {
		out = append(out, New(string(s)))
	}
	return out
}

// MarshalText gives the text as New makes it.
func (t Text) MarshalText() ([]byte, error) { return []byte(New(string(t))), nil }

// UnmarshalText reads any text as New makes it.
func (t *Text) UnmarshalText(b []byte) error {
	*t = New(string(b))
	return nil
}
