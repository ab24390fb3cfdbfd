package bugreport

import (
	"regexp"
	"slices"
	"strings"
)

const redacted = "[redacted]"

var (
	// armour matches PEM blocks, OpenVPN's key files and age files, also if their end or their start is cut off.
	armour = regexp.MustCompile(`(?s)-----BEGIN .*?-----END [^-\n]*-----|-----BEGIN (?:[^\n]*)(?:\n[A-Za-z0-9+/=]+$|\n[A-Za-z0-9+/=]{16,})*`)
	// prefixed matches tickets and age identities.
	prefixed = regexp.MustCompile(`(?i)(?:pm1-|AGE-SECRET-KEY-)[\w+/=-]{8,}`)
	// assigned matches the value of a password or the like, in YAML, a log line, a flag or a variable.
	assigned = regexp.MustCompile(`(?i)((?:pass(?:word|phrase|wd)|secret|token)[\w-]*\\?"?(?:: *| *= *)|--(?:pass(?:word|phrase)|secret|token) +)("(?:[^"\\\n]|\\.)*"|'[^'\n]*'|\S+)`)
	// userinfo matches the user and password of a URL.
	userinfo = regexp.MustCompile(`://[^/\s]+@`)
	// encoded matches a word that is long enough for a key: 16 bytes or more in hex, or 24 bytes or more in base64.
	encoded = regexp.MustCompile(`[\w+/-]{32,}=*`)
	hexRun  = regexp.MustCompile(`[0-9a-fA-F]{32,}`)
)

// redactor replaces what is or looks like a secret.
type redactor struct {
	known  *strings.Replacer // redacts the secrets that the Report knows
	public map[string]bool   // the IDs of gateways and the mesh, which look like keys
}

func newRedactor(secrets []string, public map[string]bool) redactor {
	secrets = slices.Clone(secrets)
	// The longest secret comes first, because a secret may begin with another secret.
	slices.SortFunc(secrets, func(a, b string) int { return len(b) - len(a) })
	var pairs []string
	for _, s := range secrets {
		pairs = append(pairs, s, redacted)
	}
	return redactor{strings.NewReplacer(pairs...), public}
}

// redact replaces the known secrets, and every match of the patterns above. In a long word of only one case, it replaces
// just the long runs of hex digits that are not public IDs.
func (r redactor) redact(text string) string {
	text = armour.ReplaceAllString(text, redacted)
	text = r.known.Replace(text)
	text = prefixed.ReplaceAllString(text, redacted)
	text = assigned.ReplaceAllString(text, "${1}"+redacted)
	text = userinfo.ReplaceAllString(text, "://"+redacted+"@")
	return encoded.ReplaceAllStringFunc(text, func(word string) string {
		// A word with letters of both cases is treated as a key in base64. Only two in 10¹⁰ such keys lack one of the cases,
		// whereas most paths and all names of counters and sysctls have only one case.
		mixedCase := word != strings.ToLower(word) && word != strings.ToUpper(word)
		if mixedCase {
			return redacted
		}
		return hexRun.ReplaceAllStringFunc(word, func(hex string) string {
			if r.public[hex] {
				return hex
			}
			return redacted
		})
	})
}
