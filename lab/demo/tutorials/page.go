//go:build linux

package main

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
)

// step is a command or a file of a tutorial.
//
// A command is a line "PROMPT$ COMMAND" of an indented block. The rest of the block, up to the next command, is its
// output; a line "…" stands for lines that the page leaves out. A fenced YAML block belongs to the file that the
// paragraph before it names last.
type step struct {
	where string // FILE:LINE

	prompt, command string
	output          []string

	file, content string
}

var (
	commandLine = regexp.MustCompile(`^    ([a-z]+)\$ (.+)$`)
	fileName    = regexp.MustCompile("`([a-z]+\\.yaml)`")
)

func readPage(name string) ([]step, error) {
	text, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	return parsePage(name, string(text))
}

// parsePage refuses code that is neither a command, nor output, nor a file, because no test would run that code.
func parsePage(name, text string) ([]step, error) {
	var (
		steps            []step
		file             string
		inFile, inOutput bool
	)
	for i, line := range strings.Split(text, "\n") {
		where, last := fmt.Sprintf("%s:%d", name, i+1), len(steps)-1
		switch m := commandLine.FindStringSubmatch(line); {
		case inFile && line == "```":
			inFile, file = false, ""
		case inFile:
			steps[last].content += line + "\n"
		case line == "```yaml" && file != "":
			steps, inFile, inOutput = append(steps, step{where: where, file: file}), true, false
		case strings.HasPrefix(line, "```"):
			return nil, fmt.Errorf("%s: want a YAML block after a paragraph that names its file", where)
		case m != nil:
			steps, inOutput = append(steps, step{where: where, prompt: m[1], command: m[2]}), true
		case strings.HasPrefix(line, "    ") && !inOutput:
			return nil, fmt.Errorf("%s: the command lacks a prompt, such as \"zurich$ \"", where)
		case line == "", line == "    …":
		case strings.HasPrefix(line, "    "):
			steps[last].output = append(steps[last].output, line[4:])
		default:
			inOutput = false
			for _, m := range fileName.FindAllStringSubmatch(line, -1) {
				file = m[1]
			}
		}
	}
	if len(steps) == 0 {
		return nil, fmt.Errorf("%s has no command", name)
	}
	return steps, nil
}

// missing returns the lines of output that the page shows and the command did not print. Words with a digit are times,
// addresses and the like, and may differ. The other words of a line must be in one printed line, in their order.
func (s step) missing(printed string) []string {
	lines := strings.Split(printed, "\n")
	return slices.DeleteFunc(slices.Clone(s.output), func(shown string) bool {
		want := slices.DeleteFunc(strings.Fields(shown), func(word string) bool { return strings.ContainsAny(word, "0123456789") })
		return slices.ContainsFunc(lines, func(line string) bool {
			rest := want
			for word := range strings.FieldsSeq(line) {
				if len(rest) > 0 && word == rest[0] {
					rest = rest[1:]
				}
			}
			return len(rest) == 0
		})
	})
}

// replacement is a text of a page, and what the laboratory uses instead.
type replacement struct{ page, lab string }

// adapt applies the replacements in their order. A replacement that matches nothing is an error.
func adapt(steps []step, replacements []replacement) error {
	for _, r := range replacements {
		found := false
		for i := range steps {
			for _, text := range []*string{&steps[i].command, &steps[i].content} {
				found = found || strings.Contains(*text, r.page)
				*text = strings.ReplaceAll(*text, r.page, r.lab)
			}
		}
		if !found {
			return fmt.Errorf("the laboratory replaces %q, which is no longer in the tutorials", r.page)
		}
	}
	return nil
}
