// Consortium takes three organisations through the changes of a year, with the commands of docs/organisations.md. After each
// step, meshd plan must find no difference to any of the three files, and the packets must agree with the files.
// The files are in git, and one organisation has two administrators.
//
// The program needs root and git, and touches nothing of the machine's own network. This is make e2e-consortium.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/meshlab"
)

// These limits only turn a hang into an error.
const (
	runLimit  = 30 * time.Minute
	waitLimit = 2 * time.Minute
)

// consortium is the laboratory with the three files and the results of the run.
type consortium struct {
	*meshlab.Lab
	out          io.Writer
	released     string // meshd of the last release
	repositories string // the directory with the git repository of each organisation

	eth, uni, inst *organisation
	endpoints      []*endpoint
	tickets        map[string]string // that meshd apply has printed, by gateway or pool

	flows, declared, inClear int
}

func main() {
	released := flag.String("released", "", "meshd of the last release")
	meshlab.Main("consortium", func(ctx context.Context, meshd string, out io.Writer) error {
		if *released == "" {
			return errors.New("want -released with the meshd of the last release")
		}
		return run(ctx, meshd, *released, out)
	})
}

func run(ctx context.Context, meshd, released string, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	released, err := filepath.Abs(released)
	if err != nil {
		return err
	}
	repositories, err := os.MkdirTemp("", "consortium-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(repositories) }() // nothing depends on a temporary directory
	lab, err := meshlab.Start(ctx, topology(), meshd)
	if err != nil {
		return err
	}
	c := &consortium{Lab: lab, out: out, released: released, repositories: repositories, tickets: make(map[string]string)}
	steps := c.steps()
	passed := 0
	leftovers, err := lab.Tidily(ctx, func() error {
		stop, err := c.listen(ctx)
		defer stop()
		if err := errors.Join(err, c.checkLeakCounter(ctx)); err != nil {
			return err
		}
		for _, s := range steps {
			meshlab.Section(out, "%s", s.title)
			if err := harness.Steps(ctx, s.run, c.checkFiles, c.checkFlows); err != nil {
				return err
			}
			passed++
		}
		return nil
	})
	if c.inClear > 0 {
		err = errors.Join(err, errors.New("packets for the mesh have left a gateway unencrypted"))
	}
	result := fmt.Sprintf("consortium: steps %d/%d, flows %d/%d as declared, in clear %d,", passed, len(steps), c.declared, c.flows, c.inClear)
	return errors.Join(err, harness.Conclude(out, result, leftovers))
}

// action is a part of a step.
type action = func(context.Context) error

// meshd prints and runs a command, and returns its standard output.
func (c *consortium) meshd(ctx context.Context, host, command string) (string, error) {
	fmt.Fprintf(c.out, "%s$ meshd %s\n", host, command)
	return c.Meshd(ctx, host, strings.Fields(command)...)
}

func (c *consortium) do(host, command string) action {
	return func(ctx context.Context) error {
		_, err := c.meshd(ctx, host, command)
		return err
	}
}

// refused expects an action to fail with a text.
func refused(a action, want string) action {
	return func(ctx context.Context) error {
		if err := a(ctx); err == nil || !strings.Contains(err.Error(), want) {
			return errors.Join(fmt.Errorf("want a failure with %q", want), err)
		}
		return nil
	}
}

// says waits until the output of a command has a text.
func (c *consortium) says(host, command, want string) action {
	return func(ctx context.Context) error {
		return await(ctx, func() error {
			text, _ := c.World().Host(host).Command(ctx, c.Program(), strings.Fields(command)...).CombinedOutput() // plan and health fail on purpose
			if !strings.Contains(string(text), want) {
				return fmt.Errorf("%s$ meshd %s: want %q in:\n%s", host, command, want, text)
			}
			return nil
		})
	}
}

func (c *consortium) shell(host, commands string) action {
	return func(ctx context.Context) error { return c.Shell(ctx, host, commands) }
}

// join enrols a machine with a ticket of c.tickets.
func (c *consortium) join(host, ticket, flags string) action {
	return func(ctx context.Context) error {
		if err := c.World().Host(host).WriteFile("ticket", []byte(c.tickets[ticket]), 0o600); err != nil {
			return err
		}
		fmt.Fprintf(c.out, "%s$ meshd join - %s\n", host, flags)
		return c.Shell(ctx, host, fmt.Sprintf("'%s' join - --state %s %s <ticket", c.programOf(host), c.StateDir(host), flags))
	}
}

func (c *consortium) programOf(host string) string {
	if host == uniOld {
		return c.released
	}
	return c.Program()
}

func (c *consortium) start(host, config string) action {
	return func(ctx context.Context) error {
		if err := c.World().Host(host).WriteFile("meshd.yaml", []byte(config), 0o644); err != nil {
			return err
		}
		return c.RunProgram(ctx, host, c.programOf(host), "--config", "meshd.yaml")
	}
}

func (c *consortium) stop(host string) action {
	return func(ctx context.Context) error { return c.Stop(ctx, host) }
}

func await(ctx context.Context, check func() error) error {
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	return meshlab.Await(ctx, check)
}
