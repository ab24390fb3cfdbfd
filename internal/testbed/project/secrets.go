package project

import (
	"bytes"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
)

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
	tokenRest     = regexp.MustCompile(`^([\w-]{16,})`)
	// The names of variables for secrets end with these words, some of which lack their first letter here.
	secretWords = []string{"KEY", "key", "Key", "TOKEN", "oken", "SECRET", "ecret", "PASSWORD", "assword"}
	assignment  = regexp.MustCompile(`^["']?[ \t]*[:=][ \t]*["']?([\w+/=-]{16,})(?:["'\s]|$)`)
)

func looksSecret(name string, head []byte) bool {
	// The libraries of a project have keys in their tests and parsers.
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
	return isText && (hasRandomValue(head, tokenPrefixes, tokenRest) || hasRandomValue(head, secretWords, assignment))
}

// hasRandomValue reports whether a marker is followed by a value with letters and digits, which the pattern's group matches.
// A search for the markers is much faster than a search with one regular expression.
func hasRandomValue(text []byte, markers []string, pattern *regexp.Regexp) bool {
	for _, marker := range markers {
		for rest := text; ; {
			before, after, found := bytes.Cut(rest, []byte(marker))
			if !found {
				break
			}
			rest = after
			if marker == "sk-" && len(before) > 0 && before[len(before)-1] >= 'a' { // as in task- and disk-
				continue
			}
			match := pattern.FindSubmatch(rest[:min(len(rest), 256)])
			if match != nil && bytes.ContainsAny(match[1], "0123456789") && len(bytes.Trim(match[1], "0123456789")) > 0 {
				return true
			}
		}
	}
	return false
}

// Secrets lists the files that look like secrets.
func (x Index) Secrets() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(x)), func(name string) bool { return !x[name].Secret })
}
