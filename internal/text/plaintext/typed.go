package plaintext

import (
	"regexp"
	"strings"
)

// Typed returns s as it was typed, before a word processor, a chat program or a web page changed it. Typed applies
// [Spaces] and [Quotes], and also restores plain hyphens and line endings. It keeps dashes, because a dash may stand for
// either one hyphen or two.
func Typed(s string) string {
	return strings.Map(func(r rune) rune {
		switch r {
		case '\u2010', '\u2011', '\u2212':
			return '-'
		case '\u0085', '\u2028', '\u2029':
			return '\n'
		}
		return r
	}, Quotes(Spaces(s)))
}

// escapes matches the control sequences of a terminal (ECMA-48, section 5.4), and operating system commands, which end
// with BEL or ST.
var escapes = regexp.MustCompile("(?:\x1b\\[|\u009b)[0-?]*[ -/]*[@-~]|\x1b\\][^\x07\x1b\n]*(?:\x07|\x1b\\\\)?|\x1b[()*+][0-9A-Za-z]|\x1b[ -/]*[0-~]")

// StripTerminalControls removes the control sequences, such as colours and window titles, from a saved terminal session.
// It also applies backspaces, and so removes characters that were typed and deleted again.
func StripTerminalControls(s string) string {
	if !strings.ContainsAny(s, "\x1b\b\a\u009b") {
		return s
	}
	s = escapes.ReplaceAllString(s, "")
	out := make([]rune, 0, len(s))
	for _, r := range s {
		switch r {
		case '\a': // the bell is dropped
		case '\b':
			if len(out) > 0 && out[len(out)-1] != '\n' {
				out = out[:len(out)-1]
			}
		default:
			out = append(out, r)
		}
	}
	return string(out)
}
