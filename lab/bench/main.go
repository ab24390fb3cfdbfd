//go:build linux

// Bench measures LAN to LAN through two gateways, interleaved in one run: meshd
// beside other tunnels and no tunnel, in the sections of sections.go; or, with
// -suite, overlay/openvpn beside OpenVPN. It writes
// the tables of docs/dev/benchmarks.md, which describes the method.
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
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/lab/generated"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

func main() {
	if len(os.Args) == 3 && os.Args[1] == endpointCommand {
		err := runEndpoint(os.Args[2])
		cli.Print(os.Stderr, err)
		os.Exit(cli.ExitCode(err))
	}
	if err := netlab.Elevate(); err != nil {
		cli.Print(os.Stderr, err)
		os.Exit(cli.ExitFailed)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	err := run(ctx, os.Args[1:], os.Stdout)
	if errors.Is(err, flag.ErrHelp) {
		return // the flag set has printed it
	}
	cli.Print(os.Stderr, err)
	stop()
	os.Exit(cli.ExitCode(err))
}

func run(ctx context.Context, args []string, out io.Writer) error {
	o, err := parse(args)
	if err != nil {
		return err
	}
	if err := installed(o); err != nil {
		return err
	}
	for _, s := range o.sections {
		if o.out != "" { // now, not after minutes
			if _, err := generated.Replace(o.out, s.target(o.suite), ""); err != nil {
				return err
			}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, o.limit())
	defer cancel()
	dir := o.programs
	if dir == "" {
		if dir, err = os.MkdirTemp("", "bench-"); err != nil {
			return err
		}
		defer func() { _ = os.RemoveAll(dir) }()
	}
	p, err := build(ctx, dir, o, out)
	if err != nil {
		return err
	}
	setup, err := describeSetup(ctx, o, p)
	if err != nil {
		return err
	}
	for _, s := range o.sections {
		began := time.Now()
		tables, err := s.measure(ctx, o, p, out)
		if err != nil {
			return fmt.Errorf("section %s: %w", s.name, err)
		}
		text := o.heading(s, generated.Machine(), began.UTC()) + setup + tables
		fmt.Fprintf(out, "\n%s\nsection %s took %v\n\n", text, s.name, time.Since(began).Round(time.Second))
		if o.out != "" {
			if err := generated.Write(o.out, s.target(o.suite), text); err != nil {
				return err
			}
		}
	}
	return nil
}

// measureLAN is the section in which the CPUs are the limit.
func measureLAN(ctx context.Context, o options, p programs, out io.Writer) (_ string, err error) {
	r := report{options: o}
	if r.results, err = measureAll(ctx, o, p, out); err != nil {
		return "", err
	}
	if o.bind {
		if r.bind, err = measureBind(ctx, o, p.bind, out); err != nil {
			return "", err
		}
	}
	if o.out != "" && o.suite.plot {
		err = r.keep(o.out, rawFile)
	}
	return r.markdown(), err
}

// measureAll goes round after round over all variants, each time beginning
// with another one, so that a machine that changes its speed treats all alike.
func measureAll(ctx context.Context, o options, p programs, out io.Writer) (map[string][]sample, error) {
	results := make(map[string][]sample)
	for round := range o.rounds {
		for _, name := range rotated(o.variants, round) {
			s, err := measure(ctx, o, name, p)
			if err != nil {
				return nil, fmt.Errorf("round %d, %s: %w", round+1, name, err)
			}
			results[name] = append(results[name], s)
			fmt.Fprintf(out, "round %d/%d  %-14s  %s\n", round+1, o.rounds, name, s)
		}
	}
	return results, nil
}

// rotated is the order of a round.
func rotated[T any](list []T, round int) []T {
	first := round % max(len(list), 1)
	return slices.Concat(list[first:], list[:first])
}

// installed says which program of the machine is missing.
func installed(o options) error {
	need := []string{"ip", "nft", "ping", "tc"}
	if len(o.costed) > 0 {
		need = append(need, "ethtool")
	}
	if o.runs(wireguard) || o.runs(tailscale) {
		need = append(need, "wg")
	}
	if o.runsOpenVPN() {
		need = append(need, "openvpn")
	}
	var missing []string
	for _, program := range need {
		if _, err := exec.LookPath(program); err != nil {
			missing = append(missing, program)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	return cli.Hint(fmt.Errorf("not installed: %s", strings.Join(missing, ", ")), "make deps")
}
