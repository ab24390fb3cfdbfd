package doctest

import (
	"go/scanner"
	"go/token"
	"regexp"
	"strings"
	"testing"
)

// coined has patterns of words that network engineers do not use, each with what to write instead.
var coined = map[string]string{
	`fellows?`:                    "issuer replication",
	`couriers?`:                   "enrolment, renewal",
	`whereabouts`:                 "endpoint discovery",
	`witness(es)?|testimony`:      "failure report",
	`councils?`:                   "multi-party root CA",
	`knock(s|ed|ing)?`:            "contact, introduce",
	`detours?`:                    "uplink failover",
	`police[sd]?`:                 "apply the ACL",
	`probation`:                   "hold-down",
	`strangers?`:                  "unauthenticated host",
	`thief|thieves`:               "attacker",
	`cures?`:                      "fix",
	`anew`:                        "again",
	`void`:                        "invalid",
	`believe[sd]?`:                "accept, trust, verify",
	`bears?`:                      "tolerate, support",
	`processors?`:                 "CPU",
	`(takes?|taken) (it )?back`:   "revoke, roll back",
	`(some|no|any|every)body`:     "the name of the actor",
	`whoever`:                     "the name of the actor",
	`sidings?|spotters?|crews?`:   "the name of the component",
	`sayings|heritage|heed|ripen`: "the name of the component",
}

var (
	twoWords  = regexp.MustCompile(`take[sn]? (it )?back\b`)
	camelCase = regexp.MustCompile(`[A-Z]?[a-z]+`)
)

// checkWords reports the coined words in some files. Each distinct word is matched only once, which is much faster.
func checkWords(t *testing.T, files map[string]string) {
	t.Helper()
	users := make(map[string][]string)
	for name, text := range files {
		text = strings.ReplaceAll(strings.ToLower(text), "word processor", "")
		words := strings.FieldsFunc(text, func(r rune) bool { return r < 'a' || r > 'z' })
		for _, word := range append(words, twoWords.FindAllString(text, -1)...) {
			if names := users[word]; len(names) == 0 || names[len(names)-1] != name {
				users[word] = append(names, name)
			}
		}
	}
	for pattern, instead := range coined {
		whole := regexp.MustCompile(`^(` + pattern + `)$`)
		for word, names := range users {
			if whole.MatchString(word) {
				t.Errorf("%q is in %s; want %s", word, strings.Join(names, ", "), instead)
			}
		}
	}
}

func TestManualAvoidsCoinedWords(t *testing.T) {
	pages := manual(t)
	for name, page := range pages {
		pages[name] = prose(page)
	}
	checkWords(t, pages)
}

// Exported names of the library, strings, and words that a comment quotes may be promised to users, and are left out.
func TestProductCodeAvoidsCoinedWords(t *testing.T) {
	quoted := regexp.MustCompile(`"[^"]*"`)
	files := make(map[string]string)
	for name, code := range texts(t, ".go") {
		if strings.HasSuffix(name, "_test.go") || strings.HasPrefix(name, "lab/") {
			continue
		}
		usesLibrary := strings.HasPrefix(name, "overlay/") || strings.HasPrefix(name, "meshd/")
		var words []string
		seen := make(map[string]bool)
		var s scanner.Scanner
		s.Init(token.NewFileSet().AddFile(name, -1, len(code)), []byte(code), nil, scanner.ScanComments)
		for _, tok, text := s.Scan(); tok != token.EOF; _, tok, text = s.Scan() {
			switch {
			case tok == token.COMMENT:
				words = append(words, quoted.ReplaceAllString(strings.TrimPrefix(text, "// "), ""))
			case tok == token.IDENT && !seen[text] && !(usesLibrary && token.IsExported(text)):
				seen[text] = true
				words = append(words, camelCase.FindAllString(text, -1)...)
			}
		}
		files[name] = strings.Join(words, " ")
	}
	checkWords(t, files)
}
