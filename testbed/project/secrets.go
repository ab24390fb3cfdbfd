package project

import (
	"bytes"
	"iter"
	"path"
	"regexp"
	"slices"
	"strings"
)

// The archive of an experiment includes the snapshot, so the user must decide on files that may hold credentials.
// A file looks like a secret if it has a typical name such as .env, a typical text such as "PRIVATE KEY-----", or a word
// that looks like an access token.

// secretWindow is how much of a binary file is searched. A program has the texts below for its parsers.
const secretWindow = 16 << 10

var (
	secretNames = []string{
		".env", ".env.*", "*.env", ".envrc", "*netrc", ".npmrc", ".pypirc", "*pgpass", ".git-credentials", ".*_history",
		"credentials", "credentials.*", "secret", "secrets", "secret.*", "secrets.*", "client_secret*", "token", "token.json", "token.txt",
		"kaggle.json", "*kubeconfig", "*.p12", "*.pfx", "*.jks", "*.key", "*.tfstate",
		"password", "passwords", "*password.txt", "*passwords.txt", "*_token.txt", "*api_key", "*api_key.txt", "*apikey.txt", ".htpasswd",
	}
	// The end of a label of RFC 7468, and the keys of a kubeconfig, of AWS and of Docker.
	secretTexts = []string{"PRIVATE KEY-----", "PRIVATE KEY BLOCK-----", "client-key-data:", "aws_secret_access_key =", `"auths":`}

	// The tokens of OpenAI, GitHub, GitLab, Hugging Face, Slack, AWS and Google begin with these prefixes.
	tokenPrefixes = []string{"sk-", "ghp_", "github_pat_", "glpat-", "hf_", "xoxb-", "AKIA", "AIza"}
	// The names of variables for secrets end with these words.
	secretWords = []string{"key", "token", "secret", "password"}
)

// IsLibrary reports whether a path belongs to an installed library.
func IsLibrary(name string) bool {
	return strings.Contains(name, "site-packages/") || strings.Contains(name, "node_modules/")
}

// LooksSecret reports whether the path of a file, or its content, suggests a secret.
func LooksSecret(name string, content []byte) bool {
	// Installed libraries are left out, because their tests and parsers contain keys that are not secret.
	if IsLibrary(name) {
		return false
	}
	hasName := slices.ContainsFunc(secretNames, func(pattern string) bool {
		matches, _ := path.Match(pattern, path.Base(name)) // the patterns are valid
		return matches
	})
	isText := bytes.IndexByte(content, 0) < 0
	if !isText {
		content = content[:min(len(content), secretWindow)]
	}
	if hasName || slices.ContainsFunc(secretTexts, func(text string) bool { return bytes.Contains(content, []byte(text)) }) {
		return true
	}
	if isText && bytes.Contains(content, []byte(`\"`)) { // a notebook has its code in strings of JSON
		content = []byte(strings.NewReplacer(`\"`, `"`, `\n`, "\n").Replace(string(content)))
	}
	return isText && (hasToken(content) || hasPassword(content) || hasSecretVariable(content) || hasPasswordColumn(name, content))
}

// literal matches a value that is no reference to a variable, and no placeholder.
const literal = `[^\s"'${<%*/=(\[][^\s"'<(\[]{5,}`

// passwordPatterns has patterns for a text in lower case. Each matches from its key, which is much faster to search for.
var passwordPatterns = map[string]*regexp.Regexp{
	"://": regexp.MustCompile(`^://[^\s/:@]*:[^\s/@${<%*][^\s/@]*@`), // RFC 3986, section 3.2.1
	// An assignment to a name such as db_password, and an element of XML.
	"passw": regexp.MustCompile(`^passw(or)?d(["']?[ \t]*[:=][ \t]*("[^"\s${<%*]{4,}"|'[^'\s${<%*]{4,}'|[\w!#+@-]{5,}\r?(\n|$))|>` +
		literal + `</)`),
	"--password":    regexp.MustCompile(`^--password=["']?` + literal),
	"authorization": regexp.MustCompile(`^authorization["']?[ \t]*[:=,][ \t]*["']?(bearer|basic|token) +[\w.~+/=-]{12,}`),
	"requirepass":   redisPassword,
	"masterauth":    redisPassword,
	"mysql":         regexp.MustCompile(`^mysql\w* ([^\n|;&]* )?-p["']?[a-z]\w{5,}`),
}

// A value after one of these words counts if it looks random, and has this length.
var randomAfter = map[string]int{
	"password": 6, "passwd": 6, "_pass": 8, "_pwd": 8, "token": 8, "secret": 8, "api_key": 8, "api-key": 8, "apikey": 8,
}

var (
	redisPassword  = regexp.MustCompile(`^\w+[ \t]+["']?` + literal)
	secretVariable = regexp.MustCompile(
		`(?i)(^|_)(pass|passwd|passphrase|pwd|auth|token|secret|credentials?|(api|access|private|secret)_?key)$|password$`)
	// The value in an assignment to a name in capitals, as in a shell script, a Dockerfile or a constant.
	assignedValue = regexp.MustCompile(`^["']?[ \t]*[:=][ \t]*["']?(` + literal + `)(["'\s]|$)`)
	// Any word of the name counts if the value looks random.
	secretInName = regexp.MustCompile(`(?i)(^|_)(pass|passwd|password|auth|token|secret|credentials?|key|webhook)(_|$)`)
	camelCase    = regexp.MustCompile(`([a-z])([A-Z])`)
	// The value after the name of a key, and after that of a flag, also in a list of YAML or JSON.
	keyValue  = regexp.MustCompile(`^["']?[ \t]*[:=][ \t]*["']?([\w+/=!#@-]+)(["'\s,}\]]|$)`)
	flagValue = regexp.MustCompile(`^["']?(?:[, \t]+|\s+- +)["']?(\w[\w+/=!#@-]*)(["'\s,}\]]|$)`)
	// A run of letters and digits, and a number with its unit.
	alphanumeric = regexp.MustCompile(`[a-zA-Z0-9]+`)
	quantity     = regexp.MustCompile(`^[0-9]+[a-zA-Z]{0,5}$`)
	// The name of a table, and a field of its header.
	tableName      = regexp.MustCompile(`(?i)\.[ct]sv$`)
	passwordColumn = regexp.MustCompile(`(?i)(\b|_)passw(or)?d"? *([,;\t\r]|$)`)
	// Values that are settings, as for USE_AUTH.
	setting = regexp.MustCompile(`(?i)^(true|false|none|null|basic|(en|dis)abled?|required|optional)$`)
)

// occurrences yields the text from each occurrence of a word on, up to a length that any secret fits in.
func occurrences(text []byte, word string) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for at := 0; ; at++ {
			i := bytes.Index(text[at:], []byte(word))
			at += i
			if i < 0 || !yield(text[at:min(len(text), at+512)]) {
				return
			}
		}
	}
}

func hasPassword(text []byte) bool {
	text = bytes.ToLower(text)
	for begin, pattern := range passwordPatterns {
		for rest := range occurrences(text, begin) {
			match := pattern.Find(rest)
			passesVariable := begin == "passw" && bytes.Count(match, []byte("passw")) > 1 && !bytes.ContainsAny(match, `"'`)
			isExample := bytes.HasSuffix(match, []byte(" foobared")) // in each stock redis.conf
			if match != nil && !passesVariable && !isExample {
				return true
			}
		}
	}
	return hasRandomValue(text)
}

// hasRandomValue reports whether a text in lower case gives a random value to a key or a flag of randomAfter.
func hasRandomValue(text []byte) bool {
	for word, length := range randomAfter {
		for begin, pattern := range map[string]*regexp.Regexp{word: keyValue, "--" + word: flagValue} {
			for rest := range occurrences(text, begin) {
				match := pattern.FindSubmatch(rest[len(begin):])
				if match != nil && looksRandom(string(match[1]), length) && !bytes.Contains(match[1], []byte(word)) {
					return true
				}
			}
		}
	}
	return false
}

// hasPasswordColumn reports whether a table has a column for passwords, and a row below its header.
func hasPasswordColumn(name string, text []byte) bool {
	header, rows, _ := bytes.Cut(text, []byte("\n"))
	return tableName.MatchString(name) && passwordColumn.Match(header) && len(bytes.TrimSpace(rows)) > 0
}

// looksRandom reports whether a value has a run of at least length characters that mixes letters and digits.
func looksRandom(value string, length int) bool {
	return slices.ContainsFunc(alphanumeric.FindAllString(value, -1), func(run string) bool {
		return len(run) >= length && strings.ContainsAny(run, "0123456789") && !quantity.MatchString(run)
	})
}

// hasSecretVariable reports whether a text sets a variable such as DB_PASS. Names in lower case do not count, because
// code has many such as first_pass.
func hasSecretVariable(text []byte) bool {
	for _, ending := range []string{"_PASS", "PASSWORD", "PASSPHRASE", "_PWD", "_AUTH", "_TOKEN", "_SECRET", "API_KEY"} {
		for rest := range occurrences(text, ending) {
			match := assignedValue.FindSubmatch(rest[len(ending):])
			if match != nil && bytes.ContainsAny(match[1], "0123456789") {
				return true
			}
		}
	}
	return false
}

// IsSecretVariable reports whether an environment variable is likely to hold a secret.
func IsSecretVariable(name, value string) bool {
	isLiteral := len(value) >= 4 && !strings.HasPrefix(value, "$(") && !strings.HasPrefix(value, "/") && !setting.MatchString(value)
	words := camelCase.ReplaceAllString(name, "${1}_$2")
	hasName := secretVariable.MatchString(words) || secretInName.MatchString(words) && looksRandom(value, 8)
	return isLiteral && hasName || LooksSecret("", []byte(name+"="+value))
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
// The search covers all logs, so it must be fast. It therefore tests only every 16th byte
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
