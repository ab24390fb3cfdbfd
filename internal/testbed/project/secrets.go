package project

import (
	"bytes"
	"maps"
	"path"
	"slices"
	"strings"
)

// secretWindow is how much of each file is searched for secretTexts.
const secretWindow = 16 << 10

var (
	secretNames = []string{
		".env", ".env.*", ".envrc", ".netrc", ".npmrc", ".pypirc", ".pgpass", ".git-credentials", ".*_history",
		"credentials", "credentials.json", "*kubeconfig", "*.p12", "*.pfx", "*.jks", "*.key", "*.tfstate",
	}
	// The end of a label of RFC 7468, and the keys of a kubeconfig, of AWS and of Docker.
	secretTexts = []string{"PRIVATE KEY-----", "PRIVATE KEY BLOCK-----", "client-key-data:", "aws_secret_access_key =", `"auths":`}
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
	return hasName || slices.ContainsFunc(secretTexts, func(text string) bool { return bytes.Contains(head, []byte(text)) })
}

// Secrets lists the files that look like secrets.
func (x Index) Secrets() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(x)), func(name string) bool { return !x[name].Secret })
}
