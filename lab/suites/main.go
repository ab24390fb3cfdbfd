// Suites selects and runs the rows of .ci/suites.yaml. The Makefile calls it in the root of the repository.
//
//	suites run NAME    one suite
//	suites ci          the suites of CI; -changed selects among them, as .ci/run does
//	suites all         make test-all
//	suites timing      make timing
//	suites each DIR    the commands on standard input, with their logs in DIR; .ci/fuzz calls this
//	suites list        the suites that make test-all would run
//	suites help        every suite, by tier
//
// The variables of make's command line arrive in the environment: SINCE, SHARD, SUITES, SKIP and LOGS.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
)

var errUsage = errors.New("usage: suites run NAME | ci [-changed] [-unprivileged] | all | timing | each DIR | list | help")

func main() {
	// Ctrl-C reaches the running commands too, and this program waits until they have cleaned up.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	if err := run(ctx, os.Stdout, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "suites:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, out io.Writer, args []string) error {
	if len(args) == 0 {
		return errUsage
	}
	t, err := loadTable(tableFile)
	if err != nil {
		return err
	}
	switch command, args := args[0], args[1:]; command {
	case "run":
		if len(args) != 1 || args[0] == "" {
			return errors.New("name one suite, as in make suite NAME=demo; make help-all lists the suites")
		}
		return runOne(ctx, t, args[0])
	case "ci":
		var options ciOptions
		flags := flag.NewFlagSet(command, flag.ContinueOnError)
		flags.BoolVar(&options.changed, "changed", false, "add only the slower suites that are about a change")
		flags.BoolVar(&options.unprivileged, "unprivileged", false, "leave out the suites that need root")
		if err := flags.Parse(args); err != nil {
			return errUsage
		}
		return runCI(ctx, out, t, options)
	case "all":
		return runAll(ctx, out, t)
	case "timing":
		return runTiming(ctx, out, t)
	case "each":
		if len(args) != 1 {
			return errUsage
		}
		return runEach(ctx, out, os.Stdin, args[0])
	case "list":
		names, err := chooseFromEnvironment(t, t.testAll())
		for _, name := range names {
			fmt.Fprintln(out, name)
		}
		return err
	case "help":
		printHelp(out, t)
		return nil
	}
	return errUsage
}

// runOne runs a suite at the terminal, with the variables that follow its name.
func runOne(ctx context.Context, t *table, name string) error {
	name, variables := splitName(name)
	s, found := t.find(name)
	if !found {
		return fmt.Errorf("%s has no suite %s; make help-all lists the suites and the other targets", tableFile, name)
	}
	for _, step := range []step{prepare(s), t.step(s)} {
		command := step.command(ctx)
		command.Env = append(command.Env, variables...)
		command.Stdin = os.Stdin
		command.Stdout = os.Stdout
		command.Stderr = os.Stderr
		if err := command.Run(); err != nil {
			return fmt.Errorf("%s failed: %w", name, err)
		}
	}
	return nil
}

func printHelp(out io.Writer, t *table) {
	for _, tier := range tiers {
		fmt.Fprintf(out, "\n%s\n", tierTitles[tier])
		for _, s := range t.Suites {
			if s.Tier == tier && !strings.Contains(s.Name, ",") {
				fmt.Fprintf(out, "  make %-21s %s\n", s.Name, s.Help)
			}
		}
	}
}
