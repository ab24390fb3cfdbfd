// Package harness has the setup, the budgets and the result line that the demos share. The package imports no
// laboratory, so that each demo compiles only the laboratory that it uses. A demo in network namespaces starts with
// meshlab.Main, and a demo with a Kubernetes cluster uses package kubeharness.
package harness

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// Main parses the flags, and calls run with a context that SIGINT or SIGTERM cancels. If run fails, the process exits
// with the status of the command that failed, or with 1.
func Main(name string, run func(ctx context.Context, out io.Writer) error) {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Stdout)
	stop()
	if err == nil {
		return
	}
	fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		os.Exit(max(1, exit.ExitCode()))
	}
	os.Exit(1)
}

// Steps runs the steps in order, up to the first step that fails.
func Steps(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Budget prints a value that depends on the speed of the machine, beside its upper limit. A value above the limit is
// an error only in make timing.
func Budget[T cmp.Ordered](out io.Writer, what string, got, limit T) error {
	line := fmt.Sprintf("budget: %s: %v (at most %v)", what, got, limit)
	fmt.Fprintln(out, line)
	if got > limit && testwait.Timing() {
		return errors.New(line)
	}
	return nil
}

// Expect returns an error unless the result of a demo is want.
func Expect(result, want string) error {
	if result != want {
		return fmt.Errorf("the result is %q, want %q", result, want)
	}
	return nil
}

// Conclude prints the leftovers and the last line of a demo. A leftover is an error.
func Conclude(out io.Writer, result string, leftovers []string) error {
	for _, l := range leftovers {
		fmt.Fprintln(out, "left over:", l)
	}
	fmt.Fprintf(out, "\n%s leftovers %d\n", result, len(leftovers))
	if len(leftovers) > 0 {
		return errors.New("the teardown is incomplete; see the lines that begin with \"left over\"")
	}
	return nil
}
