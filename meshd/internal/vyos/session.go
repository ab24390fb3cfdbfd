package vyos

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/meshd/internal/imported"
)

// reader collects what a text says about a router. The text may be the output
// of "show configuration commands", commands typed or pasted in
// configuration mode, a configuration with braces, or a mix of them.
type reader struct {
	lines []string
	next  int // of lines

	root     *node
	commands int      // settings that were read
	level    []string // where "edit" went
	faults   []fault
	passed   []int // lines that say nothing
	release  string
}

// fault is a line that may say something and could not be read.
type fault struct {
	line  int
	about []string // the setting that it is about, as far as that is known
	text  string
	fix   string
	told  bool
}

// concerns reports whether the fault may change what a tunnel does. Other
// interfaces matter only to who guesses prefixes from them.
func (f *fault) concerns(iface string, guessing bool) bool {
	switch {
	case len(f.about) == 0 || f.about[0] == "pki":
		return true
	case f.about[0] != "interfaces":
		return false
	case len(f.about) > 1 && f.about[1] != "openvpn":
		return guessing
	}
	return len(f.about) < 3 || f.about[2] == iface
}

// newReader takes a text as people save and paste it.
func newReader(text string) *reader {
	r := &reader{root: new(node), lines: strings.Split(plaintext.Typed(plaintext.Unescape(text)), "\n")}
	if len(r.lines) > maxLines {
		r.fault(maxLines, nil, "leave the lines about the firewall out", "there are more than %d lines", maxLines)
		r.lines = r.lines[:maxLines]
	}
	for i, line := range r.lines {
		r.lines[i] = dashes(line)
	}
	return r
}

// wordDash and joinDash are dashes that a word processor made of "--" and "-".
var (
	wordDash = regexp.MustCompile(`(^|[\s'"])[\x{2013}\x{2014}]([a-z])`)
	joinDash = regexp.MustCompile(`([0-9A-Za-z])[\x{2013}\x{2014}]([0-9A-Za-z])`)
)

func dashes(line string) string {
	if !strings.ContainsAny(line, "\u2013\u2014") {
		return line
	}
	line = wordDash.ReplaceAllString(line, "$1--$2")
	for joinDash.MatchString(line) { // matches do not overlap: a-b-c takes two rounds
		line = joinDash.ReplaceAllString(line, "$1-$2")
	}
	return line
}

// maxFaults is how many lines are named one by one.
const maxFaults = 50

func (r *reader) fault(line int, about []string, fix, format string, args ...any) {
	switch {
	case len(r.faults) > maxFaults:
		return
	case len(r.faults) == maxFaults:
		about, fix, format, args = nil, "", "from here on there are more lines that could not be read", nil
	}
	r.faults = append(r.faults, fault{line: line, about: slices.Clone(about), text: fmt.Sprintf(format, args...), fix: fix})
}

// take is the next line and its number.
func (r *reader) take() (string, int) {
	r.next++
	return r.lines[r.next-1], r.next
}

// command is a line of configuration mode, behind what a prompt, a mail, a list
// or a script have in front of it. Telephones write the first word with a
// capital.
var command = regexp.MustCompile(`^(?:\s+|[\w.-]+@[\w.-]+(?::[^\s#$>]*)?[#$>]|[$>+*|\x{2022}\x{b7}]\s|\d{1,6}[:.)]?\s|\S*(?:vyatta-cfg-cmd-wrapper|/my_set|/my_delete)\s)*` +
	`(?i:(set|delete|edit|top|up|exit|quit|configure|commit|commit-confirm|confirm|save|compare|show|run|comment|discard|load|merge|rename|copy|rollback))(?:\s+(.*))?$`)

// removed is a line of a diff, or of a list.
var removed = regexp.MustCompile(`^\s*-\s*(?:set|delete)\s`)

// hidden is a command in a line that does not begin with it.
var hidden = regexp.MustCompile(`\b(?:set|delete)\s+(?:int|pki|o)[a-z]*\s|\bvtun\d+\s+\S`)

// noise is what a session has between commands, or a comment.
var noise = regexp.MustCompile("^\\s*(?:$|#|//|/\\*.*\\*/$|!|```|\\[edit|[\\w.-]+@[\\w.-]+(?::[^\\s#$>]*)?[#$>]|Connection to \\S+ closed|logout|Last login|Welcome to |\\(END\\)|:$|--More--)")

const pasteAgain = "copy it as one line: ssh vyos@ROUTER /opt/vyatta/bin/vyatta-op-cmd-wrapper show configuration commands > FILE"

// read goes through the whole text.
func (r *reader) read() {
	if first := strings.TrimSpace(strings.Join(r.lines[:min(3, len(r.lines))], "")); strings.HasPrefix(first, "{") {
		r.fault(1, nil, "the output of: show configuration commands", "this is JSON, which is not read")
		return
	}
	var last []string // the setting of the line before
	for r.next < len(r.lines) {
		line, number := r.take()
		if m := command.FindStringSubmatch(line); m != nil && !strings.HasSuffix(strings.TrimSpace(line), "{") {
			last = r.command(strings.ToLower(m[1]), m[2], number)
			continue
		}
		switch trimmed := strings.TrimSpace(line); {
		case strings.HasPrefix(trimmed, "[edit "):
			r.level = strings.Fields(strings.Trim(trimmed, "[]"))[1:]
		case r.isRelease(line), noise.MatchString(line):
		case strings.Contains(line, "{"):
			r.next--
			r.tree()
			last = nil
		case removed.MatchString(line):
			r.fault(number, nil, "remove the minus or the line", "the minus may mark a line that was deleted")
		case last != nil:
			r.fault(number, last, pasteAgain, "this is not a command; it may be the end of the line before, which a terminal or a mail program broke")
			last = nil
		case hidden.MatchString(line):
			r.fault(number, nil, "the line with nothing but the command, or without it", "this looks like a command with something before it")
		default:
			r.passed = append(r.passed, number)
		}
	}
}

// command handles a command and returns the setting that it is about.
func (r *reader) command(verb, rest string, number int) []string {
	switch verb {
	case "set", "delete", "edit":
		return r.setting(verb, rest, number)
	case "top", "exit", "quit":
		r.level = nil
	case "up":
		up := 1
		if endsWithName(r.level) { // which goes with the kind before it (Cstore::getEditUpEnv of vyatta-cfg)
			up = 2
		}
		r.level = r.level[:max(0, len(r.level)-up)]
	case "discard", "load", "merge", "rename", "copy", "rollback":
		r.fault(number, nil, "the output of: show configuration commands", "%q changes settings in a way that is not followed here", verb)
	}
	return nil
}

// endsWithName reports whether a level ends with the name of an interface, a key
// or a certificate.
func endsWithName(level []string) bool {
	switch len(level) {
	case 3:
		return level[0] == "interfaces" || level[0] == "pki" && level[1] != "openvpn"
	case 4:
		return level[0] == "pki"
	}
	return false
}

func (r *reader) setting(verb, rest string, number int) []string {
	words, problem := r.whole(rest, number)
	path := append(slices.Clone(r.level), words...)
	if problem == "" && len(words) == 0 && verb != "edit" {
		problem = "nothing follows " + verb
	}
	path, ambiguous := expand(path)
	if problem == "" {
		problem = ambiguous
	}
	if problem == "" && verb == "set" && wantsValue(path) {
		problem = "the line ends without a value"
	}
	if problem == "" && misplaced(path) {
		r.fault(number, nil, "the output of: show configuration commands",
			"%s is not a valid path for a tunnel setting", imported.Quote(strings.Join(path, " ")))
		return path
	}
	if problem != "" {
		r.fault(number, path, pasteAgain, "%s", problem)
		return path
	}
	switch verb {
	case "edit":
		r.level = path
	case "delete":
		if !r.root.remove(path) {
			r.passed = append(r.passed, number)
		}
	default:
		r.commands++
		r.root.add(path, number)
	}
	return path
}

// maxWrapped bounds the lines that one value may be broken over: a chain of
// certificates in a narrow terminal.
const maxWrapped = 256

// whole reads the words of a command and goes on in the next lines as long as a
// quote is open or the value is missing.
func (r *reader) whole(rest string, number int) (words []string, problem string) {
	words, problem = imported.Split(rest)
	for end := number + maxWrapped; problem == imported.OpenQuote && r.next < min(end, len(r.lines)); {
		if command.MatchString(r.lines[r.next]) {
			break
		}
		line, _ := r.take()
		rest += "\n" + line
		words, problem = imported.Split(rest)
	}
	if problem != "" {
		words, _ = imported.Split(strings.NewReplacer("'", " ", `"`, " ").Replace(firstLine(rest)))
		return words[:min(len(words), 3)], problem
	}
	path, _ := expand(append(slices.Clone(r.level), words...))
	if wantsValue(path) && r.next < len(r.lines) {
		line := r.lines[r.next]
		value, trouble := imported.Split(line)
		if trouble == "" && len(value) == 1 && !noise.MatchString(line) && !command.MatchString(line) {
			r.next++
			words = append(words, value[0])
		}
	}
	return words, ""
}

func firstLine(s string) string {
	s, _, _ = strings.Cut(s, "\n")
	return s
}

// release is the comment at the end of a saved configuration.
var release = regexp.MustCompile(`Release version: (?:VyOS )?(\S+)`)

func (r *reader) isRelease(line string) bool {
	m := release.FindStringSubmatch(line)
	if m != nil {
		r.release = m[1]
	}
	return m != nil
}
