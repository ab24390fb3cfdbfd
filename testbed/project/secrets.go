package project

import (
	"bytes"
	"maps"
	"path"
	"slices"
	"strings"
)

// The archive of an experiment includes the snapshot, so the user is warned of files that may hold credentials.
// A file looks like a secret if it has a typical name such as .env, a typical text such as "PRIVATE KEY-----", or a word
// that looks like an access token.

// secretWindow is how much of each file is searched for secrets.
const secretWindow = 16 << 10

var (
	secretNames = []string{
		".env", ".env.*", "*.env", ".envrc", ".netrc", ".npmrc", ".pypirc", ".pgpass", ".git-credentials", ".*_history",
		"credentials", "credentials.*", "secret", "secrets", "secret.*", "secrets.*", "client_secret*", "token", "token.json", "token.txt",
		"kaggle.json", "*kubeconfig", "*.p12", "*.pfx", "*.jks", "*.key", "*.tfstate",
	}
	// The end of a label of RFC 7468, and the keys of a kubeconfig, of AWS and of Docker.
	secretTexts = []string{"PRIVATE KEY-----", "PRIVATE KEY BLOCK-----", "client-key-data:", "aws_secret_access_key =", `"auths":`}

	// The tokens of OpenAI, GitHub, GitLab, Hugging Face, Slack, AWS and Google begin with these prefixes.
	tokenPrefixes = []string{"sk-", "ghp_", "github_pat_", "glpat-", "hf_", "xoxb-", "AKIA", "AIza"}
	// The names of variables for secrets end with these words.
	secretWords = []string{"key", "token", "secret", "password"}
)

// looksSecret reports whether the path of a file, or head, the beginning of its content, suggests a secret.
func looksSecret(name string, head []byte) bool {
	// Installed libraries are left out, because their tests and parsers contain keys that are not secret.
	if strings.Contains(name, "site-packages/") || strings.Contains(name, "node_modules/") {
		return false
	}
	hasName := slices.ContainsFunc(secretNames, func(pattern string) bool {
		matches, _ := path.Match(pattern, path.Base(name)) // the patterns are valid
		return matches
	})
	if hasName || slices.ContainsFunc(secretTexts, func(text string) bool { return bytes.Contains(head, []byte(text)) }) {
		return true
	}
	isText := bytes.IndexByte(head, 0) < 0
	return isText && hasToken(head)
}

// shortestToken is the least length of a token.
const shortestToken = 16

// inToken is true for the characters of a token.
var inToken = func() (table [256]bool) {
	for _, c := range "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789+/_-" {
		table[c] = true
	}
	return table
}()

// hasToken reports whether text has a word that isToken accepts. A word is a run of the characters in inToken.
//
// The search delays the first run of an experiment, so it must be fast. It therefore tests only every 16th byte
// (shortestToken), which hits every word that is long enough. It then finds the two ends of the word around that byte.
func hasToken(text []byte) bool {
	for at := shortestToken - 1; at < len(text); at += shortestToken {
		if !inToken[text[at]] {
			continue
		}
		start := at
		for start > 0 && inToken[text[start-1]] {
			start--
		}
		for at < len(text) && inToken[text[at]] {
			at++
		}
		if at-start >= shortestToken && isToken(text[:start], text[start:at]) {
			return true
		}
	}
	return false
}

// isToken reports whether a word looks like an access token. The word must mix digits with other characters. It must also
// have a known prefix, or be assigned to a name that ends with one of secretWords. before is the text in front of the word.
func isToken(before, word []byte) bool {
	const digits = "0123456789"
	if !bytes.ContainsAny(word, digits) || len(bytes.TrimLeft(word, digits)) == 0 {
		return false
	}
	if slices.ContainsFunc(tokenPrefixes, func(prefix string) bool { return bytes.HasPrefix(word, []byte(prefix)) }) {
		return true
	}
	const padding = " \t\"'"
	before = bytes.TrimRight(before, padding)
	name := bytes.TrimRight(before, ":=")
	if len(name) == len(before) { // no ":" or "=" precedes the word
		return false
	}
	name = bytes.TrimRight(name, padding)
	return slices.ContainsFunc(secretWords, func(suffix string) bool {
		endOfName := name[max(0, len(name)-len(suffix)):]
		return bytes.EqualFold(endOfName, []byte(suffix))
	})
}

// Secrets lists the files that look like secrets.
func (x Index) Secrets() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(x)), func(name string) bool { return !x[name].Secret })
}
