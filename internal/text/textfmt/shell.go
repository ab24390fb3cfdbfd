package textfmt

import "strings"

// ShellWord returns a word as one argument for a POSIX shell, with quotes only if the word needs them.
func ShellWord(word string) string {
	return ShellWords("/._-+:,=@%", word)
}

// ShellWords joins words for a POSIX shell. A word stays without quotes if it consists of ASCII letters, digits and
// the characters in safe.
func ShellWords(safe string, words ...string) string {
	special := func(r rune) bool {
		alphanumeric := '0' <= r && r <= '9' || 'A' <= r && r <= 'Z' || 'a' <= r && r <= 'z'
		return !alphanumeric && !strings.ContainsRune(safe, r)
	}
	quoted := make([]string, len(words))
	for i, word := range words {
		if word == "" || strings.ContainsFunc(word, special) {
			word = ShellQuote(word)
		}
		quoted[i] = word
	}
	return strings.Join(quoted, " ")
}

// ShellQuote puts a word in single quotes for a POSIX shell, even if the word needs no quotes.
func ShellQuote(word string) string {
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
