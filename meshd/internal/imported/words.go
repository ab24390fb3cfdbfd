package imported

import (
	"regexp"
	"strconv"
	"strings"
)

// maxWords limits the words of a line.
const maxWords = 32

// Split cuts a line into words as a shell does: single quotes keep everything,
// double quotes all but the backslash, and # at the beginning of a word ends
// the line.
func Split(line string) (words []string, problem string) { return cut(line, true) }

// SplitWithoutComments is [Split] for a text in which # is an ordinary character.
func SplitWithoutComments(line string) (words []string, problem string) { return cut(line, false) }

func cut(line string, comments bool) (words []string, problem string) {
	var word strings.Builder
	inside, quote := false, byte(0)
	for i := 0; i < len(line); i++ {
		c := line[i]
		switch {
		case quote != 0 && c == quote:
			quote = 0
		case c == '\\' && quote != '\'' && i+1 < len(line):
			i++
			word.WriteByte(line[i])
			inside = true
		case quote != 0:
			word.WriteByte(c)
		case c == '\'' || c == '"':
			quote, inside = c, true
		case c == '#' && !inside && comments:
			return words, ""
		case c == ' ' || c == '\t' || c == '\n':
			if inside {
				words = append(words, word.String())
				word.Reset()
				inside = false
			}
		default:
			word.WriteByte(c)
			inside = true
		}
		if len(words) > maxWords {
			return nil, "the line has more words than any command"
		}
	}
	if quote != 0 {
		return nil, OpenQuote
	}
	if inside {
		words = append(words, word.String())
	}
	return words, ""
}

// OpenQuote is the problem of a line that goes on in the next one.
const OpenQuote = "a quote is not closed"

// hexKey matches a key given in place of a file name, which must not appear in a message.
var hexKey = regexp.MustCompile(`[0-9A-Fa-f]{32,}`)

// HasKey reports whether a text contains what may be a secret key.
func HasKey(s string) bool { return hexKey.MatchString(s) }

// Quote returns a word of the input for a message: shortened, and without keys.
func Quote(s string) string {
	s = hexKey.ReplaceAllString(s, "…")
	if r := []rune(s); len(r) > 60 {
		s = string(r[:60]) + "…"
	}
	return strconv.Quote(s)
}
