package vyos

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/meshd/internal/imported"
)

// reader parses a text into the tree of a router's configuration. The text may be the output of "show configuration
// commands", commands typed or pasted in configuration mode, a configuration with braces (tree.go), or a mix of them.
//
// The text is often copied from a terminal or a mail, so the reader tolerates prompts and wrapped lines. But a lost setting
// could give a tunnel that differs from the router's. So the reader records a fault for each unreadable line that may hold
// a setting, and the import refuses the tunnels that the fault may concern.
type reader struct {
	lines []string
	next  int // the index of the next line to read

	root     *node
	commands int      // the number of settings that were read
	level    []string // the path that "edit" has entered; commands are relative to it
	faults   []fault
	passed   []int  // the numbers of the lines without effect
	release  string // the version in the comment at the end of config.boot, or empty
}

// fault is a line that may hold a setting, and that could not be read.
type fault struct {
	line     int
	about    []string // the path of the setting, as far as it is known; nil if the line may be about anything
	text     string
	fix      string
	reported bool // reportFaults has warned of the fault
}

// concerns reports whether the fault may affect the tunnel iface. That is the case if the line is about this tunnel or
// about the section pki, or if too little of its path is known. guessing says that the import guesses the networks behind
// the router from the other interfaces. A fault about such an interface then matters too.
func (f *fault) concerns(iface string, guessing bool) bool {
	switch {
	case len(f.about) == 0 || f.about[0] == "pki":
		return true
	case f.about[0] != "interfaces":
		return false
	case len(f.about) > 1 && f.about[1] != "openvpn":
		return guessing
	}
	return len(f.about) < 3 || f.about[2] == iface // the path is "interfaces openvpn NAME ..."
}

// newReader returns a reader for a text. It first undoes the changes that terminals and editors make to a copied text.
func newReader(text string) *reader {
	r := &reader{root: new(node), lines: strings.Split(plaintext.Typed(plaintext.StripTerminalControls(text)), "\n")}
	if len(r.lines) > maxLines {
		r.fault(maxLines, nil, "leave the lines about the firewall out", "there are more than %d lines", maxLines)
		r.lines = r.lines[:maxLines]
	}
	for i, line := range r.lines {
		r.lines[i] = restoreHyphens(line)
	}
	return r
}

// wordDash and joinDash match the en and em dashes into which autocorrection turns "--" before a word, and "-" within a word.
var (
	wordDash = regexp.MustCompile(`(^|[\s'"])[\x{2013}\x{2014}]([a-z])`)
	joinDash = regexp.MustCompile(`([0-9A-Za-z])[\x{2013}\x{2014}]([0-9A-Za-z])`)
)

// restoreHyphens turns the dashes of autocorrection back into hyphens.
func restoreHyphens(line string) string {
	if !strings.ContainsAny(line, "\u2013\u2014") {
		return line
	}
	line = wordDash.ReplaceAllString(line, "$1--$2")
	for joinDash.MatchString(line) { // matches do not overlap: a-b-c takes two rounds
		line = joinDash.ReplaceAllString(line, "$1-$2")
	}
	return line
}

// maxFaults is the number of faults that are reported one by one.
const maxFaults = 50

// fault records an unreadable line. After maxFaults faults, it records one summary that concerns every tunnel, and no more.
func (r *reader) fault(line int, about []string, fix, format string, args ...any) {
	switch {
	case len(r.faults) > maxFaults:
		return
	case len(r.faults) == maxFaults:
		about = nil
		fix = ""
		format, args = "from here on there are more lines that could not be read", nil
	}
	r.faults = append(r.faults, fault{line: line, about: slices.Clone(about), text: fmt.Sprintf(format, args...), fix: fix})
}

// nextLine consumes the next line, and returns it with its number.
func (r *reader) nextLine() (string, int) {
	r.next++
	return r.lines[r.next-1], r.next
}

// command matches a command of configuration mode, and captures the verb and the rest of the line. It skips what
// may precede the command: a prompt, the quoting of a mail, a bullet or number of a list, or the wrapper in a script.
// The verb may be in any case, because phones capitalise the first word.
var command = regexp.MustCompile(`^(?:\s+|[\w.-]+@[\w.-]+(?::[^\s#$>]*)?[#$>]|[$>+*|\x{2022}\x{b7}]\s|\d{1,6}[:.)]?\s|\S*(?:vyatta-cfg-cmd-wrapper|/my_set|/my_delete)\s)*` +
	`(?i:(set|delete|edit|top|up|exit|quit|configure|commit|commit-confirm|confirm|save|compare|show|run|comment|discard|load|merge|rename|copy|rollback))(?:\s+(.*))?$`)

// removedCommand matches a command after a minus, which is either a deleted line of a diff or the bullet of a list.
var removedCommand = regexp.MustCompile(`^\s*-\s*(?:set|delete)\s`)

// embeddedCommand matches a line that seems to have a command after other text.
var embeddedCommand = regexp.MustCompile(`\b(?:set|delete)\s+(?:int|pki|o)[a-z]*\s|\bvtun\d+\s+\S`)

// noise matches an empty line, a comment, and the output of a terminal session between the commands.
var noise = regexp.MustCompile("^\\s*(?:$|#|//|/\\*.*\\*/$|!|```|\\[edit|[\\w.-]+@[\\w.-]+(?::[^\\s#$>]*)?[#$>]|Connection to \\S+ closed|logout|Last login|Welcome to |\\(END\\)|:$|--More--)")

const pasteAgain = "copy it as one line: ssh vyos@ROUTER /opt/vyatta/bin/vyatta-op-cmd-wrapper show configuration commands > FILE"

// read parses the whole text into r.root.
func (r *reader) read() {
	if first := strings.TrimSpace(strings.Join(r.lines[:min(3, len(r.lines))], "")); strings.HasPrefix(first, "{") {
		r.fault(1, nil, "the output of: show configuration commands", "this is JSON, which is not read")
		return
	}
	var last []string // the path of the previous command, whose end may have been wrapped into this line
	for r.next < len(r.lines) {
		line, number := r.nextLine()
		// A line that ends with a brace opens a section, even if it begins like a command.
		if m := command.FindStringSubmatch(line); m != nil && !strings.HasSuffix(strings.TrimSpace(line), "{") {
			last = r.runCommand(strings.ToLower(m[1]), m[2], number)
			continue
		}
		switch trimmed := strings.TrimSpace(line); {
		case strings.HasPrefix(trimmed, "[edit "): // the router prints the current level, as in "[edit interfaces openvpn vtun1]"
			r.level = strings.Fields(strings.Trim(trimmed, "[]"))[1:]
		case r.recordRelease(line), noise.MatchString(line): // the line has no setting
		case strings.Contains(line, "{"):
			r.next-- // readBraces reads this line again
			r.readBraces()
			last = nil
		case removedCommand.MatchString(line):
			r.fault(number, nil, "remove the minus or the line", "the minus may mark a line that was deleted")
		case last != nil:
			r.fault(number, last, pasteAgain, "this is not a command; it may be the end of the line before, which a terminal or a mail program broke")
			last = nil
		case embeddedCommand.MatchString(line):
			r.fault(number, nil, "the line with nothing but the command, or without it", "this looks like a command with something before it")
		default:
			r.passed = append(r.passed, number)
		}
	}
}

// runCommand replays a command of configuration mode, which changes r.root or r.level. Commands such as commit and show
// change neither. For set, delete and edit, runCommand returns the path.
func (r *reader) runCommand(verb, rest string, number int) []string {
	switch verb {
	case "set", "delete", "edit":
		return r.runPathCommand(verb, rest, number)
	case "top", "exit", "quit":
		r.level = nil
	case "up":
		up := 1
		if endsWithName(r.level) { // "up" leaves a name together with the word before it (Cstore::getEditUpEnv of vyatta-cfg)
			up = 2
		}
		r.level = r.level[:max(0, len(r.level)-up)]
	case "discard", "load", "merge", "rename", "copy", "rollback":
		r.fault(number, nil, "the output of: show configuration commands", "%q changes settings in a way that is not followed here", verb)
	}
	return nil
}

// endsWithName reports whether a level ends with the name of an interface, a certificate or a key, as in
// "interfaces openvpn NAME", "pki ca NAME" and "pki openvpn shared-secret NAME".
func endsWithName(level []string) bool {
	switch len(level) {
	case 3:
		return level[0] == "interfaces" || (level[0] == "pki" && level[1] != "openvpn")
	case 4:
		return level[0] == "pki"
	}
	return false
}

// runPathCommand runs set, delete or edit, or records a fault. It returns the full path as far as that could be read.
func (r *reader) runPathCommand(verb, rest string, number int) []string {
	words, problem := r.readWords(rest, number)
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
	// A misplaced path does not tell which tunnel the line is about, so its fault has no path and concerns every tunnel.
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

// maxWrapped is the number of lines over which one value may be wrapped. It allows for a certificate chain in a narrow terminal.
const maxWrapped = 256

// readWords splits the text after a command's verb into words. A terminal may have wrapped the command, so readWords
// continues in the following lines while a quote is open, or if the command lacks its value.
// If there is a problem, words has at most the first three words, which show what the command is about.
func (r *reader) readWords(rest string, number int) (words []string, problem string) {
	words, problem = imported.Split(rest)
	for end := number + maxWrapped; problem == imported.OpenQuote && r.next < min(end, len(r.lines)); {
		if command.MatchString(r.lines[r.next]) {
			break
		}
		line, _ := r.nextLine()
		rest += "\n" + line
		words, problem = imported.Split(rest)
	}
	if problem != "" {
		// Split the first line without its quotes. The words only locate the fault, so a further problem does not matter.
		words, _ = imported.Split(strings.NewReplacer("'", " ", `"`, " ").Replace(firstLine(rest)))
		return words[:min(len(words), 3)], problem
	}
	path, _ := expand(append(slices.Clone(r.level), words...)) // the caller reports an ambiguous abbreviation
	// The missing value may be in the next line. Take that line only if it is a single word, and neither noise nor a command.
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

// releaseComment matches the comment at the end of a saved configuration, and captures the version.
var releaseComment = regexp.MustCompile(`Release version: (?:VyOS )?(\S+)`)

// recordRelease reports whether a line is the comment with the version, and then stores the version in r.release.
func (r *reader) recordRelease(line string) bool {
	m := releaseComment.FindStringSubmatch(line)
	if m != nil {
		r.release = m[1]
	}
	return m != nil
}
