//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// reader follows tutorials as a person does.
type reader struct {
	out     io.Writer
	exports string // the export commands so far, which every later shell repeats
	ticket  string // the last ticket that a command has printed

	pages, commands int
	mismatches      []error // output that differs from a page; the reader goes on
	inspected       []error // failed steps after which the run went on
}

// shell prepares a script on the machine of a prompt.
type shell func(ctx context.Context, prompt, script string) (*netlab.Cmd, error)

var (
	ticket = regexp.MustCompile(`pm1-\S+`)
	secret = regexp.MustCompile(`pm1-\S+|(?s)RECOVERY SECRET.*?Write`)
	// observes matches the commands that only look at a mesh. A person is slower than a mesh that has just started, so
	// the reader waits for their output.
	observes = regexp.MustCompile(`^(meshd (status|routes|ping|issuer list)|ping)\b`)
)

// follow runs the commands and writes the files of steps, up to the first command that fails.
func (r *reader) follow(ctx context.Context, steps []step, sh shell, write func(name, content string) error) error {
	files := make(map[string]string)
	for _, s := range steps {
		var err error
		if s.file == "" {
			err = r.enter(ctx, s, sh)
		} else {
			files[s.file] = addKeys(files[s.file], s.content)
			fmt.Fprintf(r.out, "\n# %s\n%s", s.file, files[s.file])
			err = write(s.file, files[s.file])
		}
		if err != nil {
			return fmt.Errorf("%s: %w", s.where, err)
		}
	}
	return nil
}

// addKeys puts the keys of a block into a file that has the block's first line. Any other file is replaced.
func addKeys(file, block string) string {
	section, _, _ := strings.Cut(block, "\n")
	lines := strings.SplitAfter(file, "\n")
	at := slices.Index(lines, section+"\n")
	if at < 0 {
		return block
	}
	lines[at] = block
	return strings.Join(lines, "")
}

// screenLines is the height of a terminal.
const screenLines = 24

// checkQuestions fails unless a command has asked at most once, and on its first screen.
func checkQuestions(printed string) error {
	const question = "[y/N]"
	before, after, asked := strings.Cut(printed, question)
	if line := strings.Count(before, "\n") + 1; asked && line > screenLines {
		return fmt.Errorf("the question is in line %d", line)
	}
	if strings.Contains(after, question) {
		return errors.New("the command asks twice")
	}
	return nil
}

// enter runs one command, and compares its output with the page.
func (r *reader) enter(ctx context.Context, s step, sh shell) error {
	fmt.Fprintf(r.out, "\n%s$ %s\n", s.prompt, s.command)
	r.commands++
	printed, err := r.run(ctx, s, sh)
	for end := time.Now().Add(testwait.Deadline); observes.MatchString(s.command) && (err != nil || len(s.missing(printed)) > 0); {
		if time.Now().After(end) || sleep.For(ctx, time.Second) != nil {
			break
		}
		printed, err = r.run(ctx, s, sh)
	}
	fmt.Fprint(r.out, secret.ReplaceAllString(printed, "…"))
	if err != nil {
		return fmt.Errorf("%s: %w", s.command, err)
	}
	if err := checkQuestions(printed); err != nil {
		r.mismatches = append(r.mismatches, fmt.Errorf("%s: %w", s.where, err))
	}
	for _, line := range s.missing(printed) {
		r.mismatches = append(r.mismatches, fmt.Errorf("%s: %s did not print %q", s.where, s.command, line))
	}
	if strings.HasPrefix(s.command, "export ") {
		r.exports += s.command + "\n"
	}
	if strings.HasPrefix(s.command, "meshd ticket ") {
		for _, found := range ticket.FindAllString(printed, -1) {
			if len(found) > len(r.ticket) { // a hint may abbreviate the ticket
				r.ticket = found
			}
		}
	}
	return nil
}

func (r *reader) run(ctx context.Context, s step, sh shell) (string, error) {
	c, err := sh(ctx, s.prompt, r.exports+s.command)
	if err != nil {
		return "", err
	}
	if s.command == "meshd join -" {
		c.Stdin = strings.NewReader(r.ticket + "\n")
	}
	var printed bytes.Buffer
	c.Stdout, c.Stderr = &printed, &printed
	err = c.Run()
	return printed.String(), err
}
