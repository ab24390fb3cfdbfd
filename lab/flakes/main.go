// Flakes repeats the tests that use real sockets, processes or real time, beside busy loops. This is make flakes.
//
//	flakes [-runs 30] [-tags TAG] [-list] ./DIRECTORY/...
//
// Each run is a new process, as for a user. The last line counts the runs that have failed.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
)

func main() {
	var o options
	flag.IntVar(&o.runs, "runs", 30, "how often each test runs")
	flag.IntVar(&o.loops, "loops", runtime.NumCPU(), "the number of busy loops")
	flag.IntVar(&o.parallel, "parallel", 4*runtime.NumCPU(), "the number of test programs that run at once")
	flag.StringVar(&o.tag, "tags", "", "repeat only the tests that this build `tag` adds")
	flag.StringVar(&o.wrapper, "exec", "", "start the test programs through this `program`")
	list := flag.Bool("list", false, "only list the tests")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Stdout, o, *list, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, out io.Writer, o options, list bool, patterns []string) error {
	if o.runs < 1 || o.parallel < 1 {
		return errors.New("want -runs and -parallel above zero")
	}
	dirs, err := expand(ctx, o.tag, patterns)
	if err != nil {
		return err
	}
	var programs []*program
	source := newSource(".", o.tag)
	for _, dir := range dirs {
		tests, err := source.realTests(dir)
		if err != nil {
			return err
		}
		if len(tests) > 0 {
			programs = append(programs, &program{dir: dir, tests: tests})
		}
	}
	if len(programs) == 0 {
		return fmt.Errorf("no test in %q uses real sockets, processes or real time", patterns)
	}
	if !list {
		return repeat(ctx, out, o, programs)
	}
	for _, p := range programs {
		for _, test := range p.tests {
			fmt.Fprintln(out, p.dir, test)
		}
	}
	return nil
}

// expand returns the directories of the packages. A pattern may lie in any module of the repository.
func expand(ctx context.Context, tag string, patterns []string) (dirs []string, err error) {
	here, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	for _, pattern := range patterns {
		dir, isTree := strings.CutSuffix(pattern, "...")
		if _, err := os.Stat(dir); err != nil {
			return nil, fmt.Errorf("%w; want a directory of the repository, such as ./overlay/... or ./overlay", err)
		}
		list := exec.CommandContext(ctx, "go", "-C", dir, "list", "-tags", tag, "-f", "{{.Dir}}", ".")
		if isTree {
			list.Args[len(list.Args)-1] = "./..."
		}
		list.Stderr = os.Stderr
		out, err := list.Output()
		if err != nil {
			return nil, fmt.Errorf("list the packages of %s: %w", pattern, err)
		}
		for line := range strings.Lines(string(out)) {
			dir, err := filepath.Rel(here, strings.TrimSpace(line))
			if err != nil {
				return nil, err
			}
			dirs = append(dirs, dir)
		}
	}
	return dirs, nil
}
