//go:build linux

// Command routers is make e2e-routers. It runs the files of make dist-meshd as routers would: the container image with
// podman and the flags of VyOS, and the program of each OpenWrt package under qemu-user.
//
//	hq ─ gw-hq (this machine's meshd) ═ mesh ═ gw-branch (under test) ─ branch
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/netip"
	"path/filepath"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

const (
	founder = "gw-hq"
	router  = "gw-branch"

	transferSize = 4 << 20
	partTimeout  = 10 * time.Minute
)

var branch = meshlab.Gateway{Host: router, Site: "branch", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.0.2.0/24")}}

func main() {
	dist := flag.String("dist", "", "`DIR` of make dist-meshd; the arguments are vyos and names of GOARCH")
	meshlab.Main("e2e-routers", func(ctx context.Context, meshd string, out io.Writer) error {
		dir, err := filepath.Abs(*dist)
		if err != nil {
			return err
		}
		var passed, leftovers []string
		var errs []error
		for _, name := range flag.Args() {
			meshlab.Section(out, "%s", name)
			left, err := runPart(ctx, meshd, dir, name, out)
			leftovers = append(leftovers, left...)
			if err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", name, err))
				continue
			}
			passed = append(passed, name)
		}
		result := fmt.Sprintf("e2e-routers: passed %d/%d (%s),", len(passed), flag.NArg(), strings.Join(passed, " "))
		return errors.Join(append(errs, harness.Conclude(out, result, leftovers))...)
	})
}

// lab is a running founder, and a router that has not joined yet.
type lab struct {
	*meshlab.Internet
	dist   string
	ticket string
	out    io.Writer
}

func runPart(ctx context.Context, meshd, dist, name string, out io.Writer) (leftovers []string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, partTimeout)
	defer cancel()
	world, err := meshlab.StartInternet(ctx, meshd, meshlab.Site{Name: "hq"}, meshlab.Site{Name: branch.Site})
	if err != nil {
		return nil, err
	}
	return world.Tidily(ctx, func() error {
		hq := meshlab.Gateway{Host: founder, Site: "hq", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.0.1.0/24")}}
		if err := world.Up(ctx, "acme", []meshlab.Gateway{hq}); err != nil {
			return err
		}
		ticket, err := world.Ticket(ctx, founder, branch)
		if err != nil {
			return err
		}
		l := &lab{Internet: world, dist: dist, ticket: ticket, out: out}
		if name == "vyos" {
			return l.testVyOS(ctx)
		}
		return l.testArchitecture(ctx, name)
	})
}

func (l *lab) router() *netlab.Host { return l.World().Host(router) }

// await polls until check returns nil.
func await(ctx context.Context, check func() error) error {
	ctx, cancel := context.WithTimeout(ctx, testwait.Deadline)
	defer cancel()
	return meshlab.Await(ctx, check)
}

// transfer waits for the mesh, sends random bytes from one LAN to the other and back, and compares them.
func (l *lab) transfer(ctx context.Context, from, to string) error {
	if err := await(ctx, func() error { return l.connect(ctx, from, to) }); err != nil {
		return err
	}
	if err := l.World().CheckTCP(ctx, from, to, netip.Addr{}, transferSize); err != nil {
		return err
	}
	fmt.Fprintf(l.out, "%d MiB passed between the LANs in each direction\n", transferSize>>20)
	return nil
}

// connect makes one attempt at a TCP connection.
func (l *lab) connect(ctx context.Context, from, to string) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	return l.World().CheckTCP(ctx, from, to, netip.Addr{}, 1)
}
