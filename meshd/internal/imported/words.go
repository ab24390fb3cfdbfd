package imported

import (
	"regexp"
	"strconv"
	"strings"
)

// maxWords limits the words of a line.
const maxWords = 32

// Split cuts a line into words as a shell does. Within single quotes every character is literal, and within double
// quotes every character but the backslash. A # at the beginning of a word starts a comment.
// If the line cannot be split, problem says why.
func Split(line string) (words []string, problem string) { return cut(line, true) }

// SplitWithoutComments is [Split] for a text in which # is an ordinary character.
func SplitWithoutComments(line string) (words []string, problem string) { return cut(line, false) }

// cut implements Split. comments says whether # can start a comment.
func cut(line string, comments bool) (words []string, problem string) {
	var word strings.Builder
	inWord := false // a word has begun; it may still be empty, as after ""
	var quote byte  // the open quote character, or 0
	for i := 0; i < len(line); i++ {
		c := line[i]
		switch {
		case quote != 0 && c == quote:
			quote = 0
		case c == '\\' && quote != '\'' && i+1 < len(line):
			i++
			word.WriteByte(line[i])
			inWord = true
		case quote != 0:
			word.WriteByte(c)
		case c == '\'' || c == '"':
			quote = c
			inWord = true
		case c == '#' && !inWord && comments:
			return words, ""
		case c == ' ' || c == '\t' || c == '\n':
			if inWord {
				words = append(words, word.String())
				word.Reset()
				inWord = false
			}
		default:
			word.WriteByte(c)
			inWord = true
		}
		if len(words) > maxWords {
			return nil, "the line has more words than any command"
		}
	}
	if quote != 0 {
		return nil, OpenQuote
	}
	if inWord {
		words = append(words, word.String())
	}
	return words, ""
}

// OpenQuote is the problem that Split returns for an unclosed quote. The quoted text may continue in the next line.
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
