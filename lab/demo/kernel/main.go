// Kernel boots three gateways with the distribution's kernel in QEMU, one of them without
// the module wireguard, and kills meshd on another one in the middle of a copy.
//
// It needs root, and runs at the top of the repository. Nothing of the machine's own network is
// touched. This is make demo-kernel.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// The copy is slower than emulated CPUs can be: packets that their queues lose would count
// as lost by the restart.
const (
	size = 100_000_000
	rate = 2_000_000
)

// What the machines are told.
const (
	start = `meshd run --datapath auto >>/meshd.log 2>&1 & echo $! >/meshd.pid
		until meshd status >/dev/null 2>&1; do kill -0 $! || { cat /meshd.log; exit 1; }; done`
	signal = `kill -%s $(cat /meshd.pid); while [ -e /proc/$(cat /meshd.pid)/fd/0 ]; do sleep 0.1; done`
	state  = `ip -br link; ip -br address show scope global; ip route show table all; ip rule; ip -6 rule; nft list ruleset
		grep . /proc/sys/net/ipv[46]/conf/*/forwarding`
)

func main() { meshlab.Main("demo-kernel", run) }

// demo is one run.
type demo struct {
	*meshlab.Internet
	machines []*machine
	out      io.Writer
}

func run(ctx context.Context, meshd string, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Minute)
	defer cancel()
	meshd, err := filepath.Abs(meshd)
	if err != nil {
		return err
	}
	d := &demo{out: out}
	sites := []meshlab.Site{{Name: "zurich"}, {Name: "kyoto"}, {Name: "lagos"}}
	for i, s := range sites {
		d.machines = append(d.machines, &machine{site: s.Name, number: i + 1, module: s.Name != "lagos"})
	}
	if d.Internet, err = meshlab.StartInternet(ctx, meshd, sites...); err != nil {
		return err
	}
	result, leftovers, err := d.show(ctx, meshd)
	if err := errors.Join(err, d.Close()); err != nil {
		return err
	}
	return harness.Conclude(out, result, append(leftovers, d.World().Leftovers()...))
}

func (d *demo) show(ctx context.Context, meshd string) (result string, leftovers []string, err error) {
	fmt.Fprintln(d.out, "Three machines boot; the kernel of lagos has no WireGuard. Each runs: meshd run --datapath auto")
	var g errgroup.Group
	before := make([]string, len(d.machines))
	for i, m := range d.machines {
		g.Go(func() (err error) {
			if err = m.boot(ctx, d.World(), meshd); err == nil {
				before[i], err = m.run(ctx, "while ip address | grep -q tentative; do sleep 0.2; done; "+state)
			}
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return "", nil, err
	}
	if err := d.join(ctx); err != nil {
		return "", nil, err
	}
	beats, err := d.copyAndKill(ctx)
	if err != nil {
		return "", nil, err
	}
	meshlab.Section(d.out, "Every host pings every other host (ms)")
	pairs, _, err := d.WaitFull(ctx, netlab.PingOptions{}, nil)
	if err != nil {
		return "", nil, err
	}
	fmt.Fprint(d.out, pairs)
	for i, m := range d.machines {
		after, err := m.run(ctx, fmt.Sprintf(signal, "TERM")+"; meshd cleanup >/dev/null; "+state)
		if err != nil {
			return "", nil, err
		}
		for _, line := range netlab.DiffSnapshots(before[i], after) {
			leftovers = append(leftovers, m.site+": "+line)
		}
	}
	return fmt.Sprintf("demo-kernel: pairs %d/%d, lost %d packets at restart,", pairs.Reached(), pairs.Total(), beats.Lost), leftovers, nil
}

// join makes the mesh.
func (d *demo) join(ctx context.Context) error {
	meshlab.Section(d.out, "zurich founds the mesh, the others join")
	for i, m := range d.machines {
		site := fmt.Sprintf(" --site %s --prefix 10.0.%d.0/24", m.site, m.number)
		enter := "meshd init --mesh acme" + site
		if i > 0 {
			ticket, err := d.machines[0].run(ctx, "meshd ticket 2>/dev/null"+site)
			if err != nil {
				return err
			}
			enter = "echo '" + ticket + "' | meshd join -"
		}
		text, err := m.run(ctx, enter+" >/dev/null 2>&1; "+start+"; meshd status | grep '^data path'")
		if err != nil {
			return err
		}
		fmt.Fprintf(d.out, "%-7s %s", m.site, text)
	}
	_, _, err := d.WaitFull(ctx, netlab.PingOptions{}, nil)
	return err
}

// copyAndKill counts datagrams beside the copy, from before the kill to the end.
func (d *demo) copyAndKill(ctx context.Context) (beats netlab.Beats, err error) {
	meshlab.Section(d.out, "zurich copies %d MB to kyoto", size/1_000_000)
	transfer, err := d.World().StartCopy(ctx, netlab.CopyOptions{From: "zurich", To: "kyoto", Bytes: size, Rate: rate})
	if err != nil {
		return beats, err
	}
	pulse, err := d.World().StartPulse(ctx, "zurich", "kyoto", 20*time.Millisecond)
	if err != nil {
		return beats, err
	}
	defer func() {
		beats = pulse.Stop()
		fmt.Fprintf(d.out, "%4d MB  beside it %d of %d datagrams went there and back\n", transfer.Arrived()/1e6, beats.Sent-beats.Lost, beats.Sent)
	}()
	for _, step := range [][2]string{{fmt.Sprintf(signal, "KILL"), "meshd of kyoto is killed with SIGKILL"}, {start, "it runs again"}} {
		if err := transfer.Await(ctx, size/5); err != nil {
			return beats, err
		}
		if _, err := d.machines[1].run(ctx, step[0]); err != nil {
			return beats, err
		}
		fmt.Fprintf(d.out, "%4d MB  %s\n", transfer.Arrived()/1e6, step[1])
	}
	_, err = transfer.Finish()
	return beats, err
}
