package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
)

// entry is one thing that users may rely on.
type entry struct {
	list string // the kind of the list, or the file name of a schema
	line string // the entry with its type
	name string // what an upgrade step calls it
}

// listDirs have the lists. The lists of the laboratories promise nothing to users.
var listDirs = regexp.MustCompile(`^(meshd|kubeinit|(internal/)?testbed)/.*/testdata$`)

const jsonList = "released-json.txt"

// lists has a function for each file name of a list, which returns the name of the entry in a line.
var lists = map[string]func(line string) string{
	"released.txt": func(line string) string { // "meshd ping --count int", or with "-c" after it
		command, flag, isFlag := strings.Cut(line, " --")
		words := strings.Fields(flag)
		switch {
		case !isFlag:
			return line
		case len(words) == 3:
			return command + " " + words[2]
		}
		return command + " --" + words[0]
	},
	jsonList: func(line string) string { // "Status.peers[].path? string"
		field, _, _ := strings.Cut(line, " ")
		return strings.NewReplacer("?", "", "[]", "", "{}", "").Replace(field)
	},
	"released-exit-codes.txt": func(line string) string { // "2 meshd authority"
		code, command, _ := strings.Cut(line, " ")
		return command + " (exit code " + code + ")"
	},
}

// entries reads all lists and schemas of a tree. A list may move to another directory.
func entries(tree fs.FS) (map[entry]bool, error) {
	found := make(map[entry]bool)
	err := fs.WalkDir(tree, ".", func(file string, _ fs.DirEntry, err error) error {
		dir, base := path.Dir(file), path.Base(file)
		isList := lists[base] != nil && listDirs.MatchString(dir)
		if err != nil || !isList && dir != "docs/schemas" {
			return err
		}
		text, err := fs.ReadFile(tree, file)
		if err != nil {
			return err
		}
		if isList {
			for line := range strings.SplitSeq(strings.TrimSpace(string(text)), "\n") {
				found[entry{base, line, lists[base](line)}] = true
			}
			return nil
		}
		var s schema
		if err := json.Unmarshal(text, &s); err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
		s.each("", func(name string) { found[entry{base, name, name}] = true })
		return nil
	})
	return found, err
}

// schema is the part of a JSON schema that names keys and their values.
type schema struct {
	Properties, PatternProperties map[string]*schema
	AdditionalProperties          *schema
	Items, Then, Else             *schema
	AnyOf                         []*schema
	Enum                          []json.RawMessage
}

// UnmarshalJSON also accepts the schemas true and false, which name nothing.
func (s *schema) UnmarshalJSON(text []byte) error {
	if string(text) == "true" || string(text) == "false" {
		return nil
	}
	type plain schema
	return json.Unmarshal(text, (*plain)(s))
}

// each visits the keys below key, such as "openvpn.mode", and the values of enumerations, such as "openvpn.mode: static".
func (s *schema) each(key string, visit func(name string)) {
	if s == nil {
		return
	}
	for name, value := range s.Properties {
		below := strings.TrimPrefix(key+"."+name, ".")
		visit(below)
		value.each(below, visit)
	}
	for _, value := range s.Enum {
		visit(key + ": " + strings.Trim(string(value), `"`))
	}
	parts := []*schema{s.AdditionalProperties, s.Items, s.Then, s.Else}
	for _, part := range slices.Concat(parts, s.AnyOf, slices.Collect(maps.Values(s.PatternProperties))) {
		part.each(key, visit)
	}
}

// checkLists returns the number of entries of a release, and an error for each entry that has gone without an upgrade step.
func checkLists(release, tree fs.FS, steps steps) (int, error) {
	then, thenErr := entries(release)
	now, nowErr := entries(tree)
	if err := errors.Join(thenErr, nowErr); err != nil {
		return 0, err
	}
	if len(then) == 0 {
		return 0, errors.New("the release has no lists")
	}
	renamed := renamedTypes(then, now)
	var lost []string
	for e := range then {
		typ, _, _ := strings.Cut(e.line, ".")
		if !now[e] && !renamed[typ] && !steps.cover(e, now) {
			lost = append(lost, fmt.Sprintf("%s has lost %q; restore it, or name `%s` under \"Before you upgrade\" in CHANGELOG.md",
				e.list, e.line, e.name))
		}
	}
	if lost == nil {
		return len(then), nil
	}
	slices.Sort(lost)
	return 0, errors.New(strings.Join(lost, "\n"))
}

// renamedTypes returns the Go types of JSON output that have only changed their name, which no user sees. Such a type is
// gone, and a new type has all its fields.
func renamedTypes(then, now map[entry]bool) map[string]bool {
	before, after := fieldsByType(then), fieldsByType(now)
	renamed := make(map[string]bool)
	for old, fields := range before {
		for name, present := range after {
			lacks := func(field string) bool { return !slices.Contains(present, field) }
			if after[old] == nil && before[name] == nil && !slices.ContainsFunc(fields, lacks) {
				renamed[old] = true
			}
		}
	}
	return renamed
}

func fieldsByType(all map[entry]bool) map[string][]string {
	fields := make(map[string][]string)
	for e := range all {
		if typ, field, _ := strings.Cut(e.line, "."); e.list == jsonList {
			fields[typ] = append(fields[typ], field)
		}
	}
	return fields
}

// cover reports whether a step names an entry, or a command, key or field above it of which nothing is left.
func (s steps) cover(e entry, now map[entry]bool) bool {
	for i, c := range e.name {
		if above := e.name[:i]; strings.ContainsRune(" .:", c) && s.mention(above) && !hasName(now, above) {
			return true
		}
	}
	return s.mention(e.name)
}

func hasName(all map[entry]bool, name string) bool {
	for e := range all {
		if e.name == name || strings.HasPrefix(e.name, name+".") || strings.HasPrefix(e.name, name+" ") {
			return true
		}
	}
	return false
}
