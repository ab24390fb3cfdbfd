package meshlab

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
	"time"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// Main is that of a program that builds worlds: it gets the rights, reads the flags, builds
// meshd unless -meshd names one, and ends the process if run fails.
func Main(name string, run func(ctx context.Context, meshd string, out io.Writer) error) {
	if err := withMeshd(name, run); err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
		os.Exit(1)
	}
}

func withMeshd(name string, run func(ctx context.Context, meshd string, out io.Writer) error) error {
	meshd := flag.String("meshd", "", "meshd program to run; empty builds one")
	flag.Parse()
	if err := netlab.Elevate(); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if *meshd == "" {
		dir, err := os.MkdirTemp("", name+"-")
		if err != nil {
			return err
		}
		defer func() { _ = os.RemoveAll(dir) }()
		if *meshd, err = Build(ctx, dir); err != nil {
			return err
		}
	}
	return run(ctx, *meshd, os.Stdout)
}

// Section prints a heading.
func Section(out io.Writer, format string, args ...any) {
	fmt.Fprintf(out, "\n== "+format+"\n\n", args...)
}

// Show prints a command of meshd on a host, and what it says.
func (l *Lab) Show(ctx context.Context, out io.Writer, host string, args ...string) error {
	Section(out, "%s$ meshd %s", host, strings.Join(args, " "))
	text, err := l.Meshd(ctx, host, args...)
	fmt.Fprint(out, text)
	return err
}

// ShowPings pings all pairs once, and prints the table. The heading begins with when, and ends with remark.
func (l *Lab) ShowPings(ctx context.Context, out io.Writer, o netlab.PingOptions, when, remark string) (*netlab.Matrix, error) {
	m, err := l.world.PingAll(ctx, o)
	if err != nil {
		return nil, err
	}
	Section(out, "%s: every host pings every other host %s", when, remark)
	fmt.Fprint(out, m)
	return m, nil
}

// ShowProgress waits until all pairs answer, and prints each change of their number.
func (l *Lab) ShowProgress(ctx context.Context, out io.Writer, o netlab.PingOptions) (time.Duration, error) {
	last := ""
	_, took, err := l.WaitFull(ctx, o, func(m *netlab.Matrix, at time.Duration) {
		if m.Ratio() != last {
			last = m.Ratio()
			fmt.Fprintf(out, "%5.1f s  %s pairs answer\n", at.Seconds(), last)
		}
	})
	return took, err
}

// ShowConvergence waits until all pairs answer after an event, such as "the last start", and prints the table.
// The table is measured again, because the first answers have waited for handshakes.
func (l *Lab) ShowConvergence(ctx context.Context, out io.Writer, o netlab.PingOptions, when, event string) (*netlab.Matrix, error) {
	took, err := l.ShowProgress(ctx, out, o)
	if err != nil {
		return nil, err
	}
	return l.ShowPings(ctx, out, o, when, fmt.Sprintf("(ms), complete %.1f s after %s", took.Seconds(), event))
}

// Tidily runs something, stops the gateways, and closes the laboratory. It
// returns what the kernels of the routers have then and did not have before, and what is left
// of the world.
func (l *Lab) Tidily(ctx context.Context, f func() error) (leftovers []string, err error) {
	defer func() {
		if err != nil {
			err = errors.Join(err, l.Logs())
		}
		err = errors.Join(err, l.Close())
		leftovers = append(leftovers, l.world.Leftovers()...)
	}()
	routers, before := l.world.Topology().Routers(), make(map[string]string)
	for _, host := range routers {
		if before[host], err = l.world.Host(host).Snapshot(ctx); err != nil {
			return nil, err
		}
	}
	if err := f(); err != nil {
		return nil, err
	}
	for _, host := range routers {
		if l.Process(host) == nil {
			continue
		}
		if err := l.Uninstall(ctx, host); err != nil {
			return leftovers, fmt.Errorf("stop meshd on %s: %w", host, err)
		}
		after, err := l.world.Host(host).Snapshot(ctx)
		if err != nil {
			return leftovers, err
		}
		for _, line := range netlab.DiffSnapshots(before[host], after) {
			leftovers = append(leftovers, host+": "+line)
		}
	}
	return leftovers, nil
}

// Destroy kills a gateway and deletes its state. Tidily does not look at its machine any more.
func (l *Lab) Destroy(ctx context.Context, host string) error {
	err := errors.Join(l.Kill(host), l.Shell(ctx, host, "rm -r state"))
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.procs, host)
	return err
}
