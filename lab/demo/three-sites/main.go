// Three-sites builds the reference deployment out of network namespaces of this
// machine, three isolated LANs with eight hosts, and makes one network of them
// with a real meshd on each router. It prints what it does, and takes
// everything down again.
//
// It needs root, or an ordinary user where user namespaces are allowed and
// /dev/net/tun may be opened by everyone. Nothing of the machine's own network
// is touched.
//
// This is make demo, and needs lab. For a program to copy, see
// examples/embed.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

func main() { meshlab.Main("three-sites", run) }

func run(ctx context.Context, meshd string, out io.Writer) error {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()

	topology := netlab.Reference()
	fmt.Fprintf(out, "The world: three LANs, and routers that reach each other over an underlay.\n\n%s\n", topology)
	lab, err := meshlab.Start(ctx, topology, meshd)
	if err != nil {
		return err
	}
	var before, after *netlab.Matrix
	leftovers, err := lab.Tidily(ctx, func() (err error) {
		if before, after, err = connect(ctx, lab, out); err != nil {
			return err
		}
		return tour(ctx, lab, out)
	})
	if err != nil {
		return err
	}
	result := fmt.Sprintf("demo: before %s after %s", before.Ratio(), after.Ratio())
	return errors.Join(harness.Budget(out, "the whole demo", time.Since(began).Round(time.Millisecond), 55*time.Second),
		harness.Conclude(out, result, leftovers), harness.Expect(result, "demo: before 16/56 after 56/56"))
}

// connect pings all pairs, founds the mesh, and pings them again.
func connect(ctx context.Context, lab *meshlab.Lab, out io.Writer) (before, after *netlab.Matrix, err error) {
	world := lab.World()

	if before, err = lab.ShowPings(ctx, out, netlab.PingOptions{}, "Before", "(ms, ✗ = no answer)"); err != nil {
		return nil, nil, err
	}

	meshlab.Section(out, "One command founds the mesh, one ticket brings in each further site")
	gateways := meshlab.ReferenceGateways(world.Topology())
	first := gateways[0]
	show := func(host, format string, args ...any) {
		fmt.Fprintf(out, "%s$ %s\n", host, fmt.Sprintf(format, args...))
	}
	show(first.Host, "meshd init --mesh acme --site %s --prefix %v && meshd run &", first.Site, first.Prefixes[0])
	if _, err := lab.Init(ctx, "acme", first); err != nil {
		return nil, nil, err
	}
	if err := lab.Run(ctx, first.Host); err != nil {
		return nil, nil, err
	}
	for _, g := range gateways[1:] {
		show(first.Host, "meshd ticket --site %s --prefix %v", g.Site, g.Prefixes[0])
		ticket, err := lab.Ticket(ctx, first.Host, g)
		if err != nil {
			return nil, nil, err
		}
		fmt.Fprintf(out, "%s…  (%d characters)\n", ticket[:24], len(ticket))
		show(g.Host, "meshd join - && meshd run &")
		text, err := lab.Join(ctx, g.Host, ticket)
		if err != nil {
			return nil, nil, err
		}
		fmt.Fprintln(out, strings.SplitN(text, "\n", 2)[0])
		if err := lab.Run(ctx, g.Host); err != nil {
			return nil, nil, err
		}
	}

	meshlab.Section(out, "Converging")
	after, err = lab.ShowConvergence(ctx, out, netlab.PingOptions{}, "After", "the last start")
	return before, after, err
}

// tour shows the running mesh as a person would look at it.
func tour(ctx context.Context, lab *meshlab.Lab, out io.Writer) error {
	world := lab.World()
	meshlab.Section(out, "master01$ ping node01")
	text, err := world.Host("master01").Run(ctx, "ping", "-c", "5", "-i", "0.2", world.Host("node01").Addr().String())
	if err != nil {
		return err
	}
	fmt.Fprint(out, text)
	for _, command := range []string{"status", "routes", "matrix"} {
		if err := lab.Show(ctx, out, "gw10", command); err != nil {
			return err
		}
	}
	meshlab.Section(out, "TCP from master01 to node01, through both gateways")
	rate, err := world.Throughput(ctx, netlab.ThroughputOptions{From: "master01", To: "node01", Duration: 2 * time.Second})
	if err != nil {
		return err
	}
	fmt.Fprintln(out, rate)
	return nil
}
