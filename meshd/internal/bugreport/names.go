package bugreport

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync"
)

// names maps each name and ID of a report, in lower case, to its pseudonym, such as "site-2" or "id-1".
type names map[string]string

// namePattern finds the names of one kind.
type namePattern struct {
	kind    string
	pattern *regexp.Regexp
}

var idPattern = namePattern{"id", regexp.MustCompile(`"id": "([0-9a-f]{32,})"`)}

// namePatterns find names at the places where the files say what kind of name follows, such as site=berlin in a log line.
// Such places are in JSON, in log lines, in the ACL, in the configuration and in paths. The anonymiser then replaces each
// name wherever it occurs. The first pattern that finds a name decides the kind in its pseudonym.
var namePatterns = []namePattern{
	idPattern,
	{"mesh", regexp.MustCompile(`(?:"mesh": \{\s*"name": "|"mesh":"|\bmesh=)([\w.-]+)`)},
	{"site", regexp.MustCompile(`(?:"site": ?"|\bsite[=:])([\w.-]+)`)},
	{"gateway", regexp.MustCompile(`(?:"(?:gateway|peer|relay)": ?"|\b(?:gateway|peer|relay)=)([\w.-]+)`)},
	{"org", regexp.MustCompile(`(?:"organisation": ?"|\borganisation=|\borg:)([\w.-]+)`)},
	{"name", regexp.MustCompile(`(?:"(?:name|router|set)": ?"|\b(?:name|router|set)=|\b(?:name|subject): ["']?|wireguard-peer-|/home/|/Users/)([\w.-]*?\w)(?:\.key\b|[^\w.-]|$)`)},
	// Warnings about host names that are not published.
	{"name", regexp.MustCompile(`\bof ([\w.-]+) is not within this gateway's grant|:\d+: name \\?"([\w.-]+)`)},
	// Sentences of the audit log and of errors, which may be all that is left of a gateway that was removed.
	{"gateway", regexp.MustCompile(`\b(?:gateway ([\w.-]+) of site|(gw-[\w.-]*\w))`)},
	{"site", regexp.MustCompile(`\b(?:of|for) site ([\w.-]*\w)`)},
}

var isAddress = regexp.MustCompile(`^\d+\.\d+\.\d+\.\d+$`)

// search returns the names that the pattern finds in the files, in their order.
func (p namePattern) search(files []file) (found []string) {
	for _, f := range files {
		for _, m := range p.pattern.FindAllStringSubmatch(f.text, -1) {
			found = append(found, strings.Join(m[1:], "")) // only one group of a pattern matches
		}
	}
	return found
}

// findNames collects what the patterns find in the files, and the name of this host. It numbers the names within each kind.
func findNames(files []file, patterns ...namePattern) names {
	// Each pattern reads the whole report, which has megabytes with a long log or a large ACL.
	matches := make([][]string, len(patterns))
	var searches sync.WaitGroup
	for i, p := range patterns {
		searches.Go(func() { matches[i] = p.search(files) })
	}
	searches.Wait()

	found := make(names)
	count := make(map[string]int) // the number of names so far, by kind
	add := func(kind, name string) {
		name = strings.ToLower(name)
		if name != "" && found[name] == "" && !isAddress.MatchString(name) {
			count[kind]++
			found[name] = fmt.Sprint(kind, "-", count[kind])
		}
	}
	for i, p := range patterns {
		for _, name := range matches[i] {
			if !found.isShortID(name) {
				add(p.kind, name)
			}
		}
	}
	if host, _ := os.Hostname(); host != "localhost" {
		add("host", strings.Split(host, ".")[0])
	}
	return found
}

var isHex = regexp.MustCompile(`^[0-9a-f]{8,}$`)

// isShortID reports whether a word is the start of a known ID. Such a word gets the pseudonym of that ID.
func (n names) isShortID(word string) bool { return n.idOf(word) != "" }

// idOf returns the pseudonym of the ID that begins with a word, or "".
func (n names) idOf(word string) string {
	if !isHex.MatchString(word) {
		return ""
	}
	for name, pseudonym := range n {
		if strings.HasPrefix(pseudonym, "id-") && strings.HasPrefix(name, word) {
			return pseudonym
		}
	}
	return ""
}

// ids returns the set of the original IDs.
func (n names) ids() map[string]bool {
	ids := make(map[string]bool)
	for name, pseudonym := range n {
		if strings.HasPrefix(pseudonym, "id-") {
			ids[name] = true
		}
	}
	return ids
}
