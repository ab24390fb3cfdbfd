// Nat joins five sites that are as hard to reach as real ones, with tickets alone, and kills
// the relay that a large copy passes.
//
// It needs root, or an ordinary user where user namespaces are allowed. Nothing of the machine's
// own network is touched. This is make demo-nat.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"time"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

var size = flag.Int64("bytes", 1_000_000_000, "size of the copy")

var sites = []meshlab.Site{
	{Name: "zurich", Relays: true},
	{Name: "kyoto", Relays: true},
	{Name: "lagos", NATs: meshlab.Symmetric},
	{Name: "lima", NATs: meshlab.Symmetric, Link: netlab.Link{MTU: 1280}},
	{Name: "campus", NATs: meshlab.Home, NoUDP: true},
}

const story = `Five sites, each a LAN with one host and a gateway. None has a configuration file.

  zurich, kyoto  public addresses; they may relay, and run as: meshd run --relay-tls 443
  lagos          behind a symmetric NAT
  lima           behind a symmetric NAT, on an uplink that silently drops packets above 1280 bytes
  campus         behind a firewall that lets no UDP out
`

func main() { meshlab.Main("demo-nat", run) }

func run(ctx context.Context, meshd string, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	fmt.Fprint(out, story)
	var result string
	leftovers, err := meshlab.Visit(ctx, meshd, sites, func(w *meshlab.Internet) error {
		copied, gap, err := copyAndKill(ctx, w, out)
		if err != nil {
			return err
		}
		meshlab.Section(out, "The relay is back; every host pings every other host (ms)")
		pairs, _, err := w.WaitFull(ctx, netlab.PingOptions{}, nil)
		if err != nil {
			return err
		}
		fmt.Fprint(out, pairs)
		result = fmt.Sprintf("demo-nat: pairs %d/%d, copied %d bytes, longest gap %.1f s,", pairs.Reached(), pairs.Total(), copied, gap.Seconds())
		return nil
	})
	if err != nil {
		return err
	}
	return harness.Conclude(out, result, leftovers)
}

// copyAndKill kills the relay after a third of the copy, and starts it again after the end.
func copyAndKill(ctx context.Context, w *meshlab.Internet, out io.Writer) (copied int64, gap time.Duration, err error) {
	if err := errors.Join(w.Show(ctx, out, "gw-campus", "status"), w.Show(ctx, out, "gw-zurich", "matrix")); err != nil {
		return 0, 0, err
	}
	meshlab.Section(out, "lagos copies %d MB to lima", *size/1e6)
	began := time.Now()
	transfer, err := w.World().StartCopy(ctx, netlab.CopyOptions{From: "lagos", To: "lima", Bytes: *size})
	if err != nil {
		return 0, 0, err
	}
	if err := transfer.Await(ctx, *size/3); err != nil {
		return 0, 0, err
	}
	relay, err := w.Relay(ctx, "lagos", "lima")
	if err != nil {
		return 0, 0, err
	}
	if err := w.Kill(relay); err != nil {
		return 0, 0, err
	}
	fmt.Fprintf(out, "%5.1f s  %4d MB  kill -9 of %s, the relay in use\n", time.Since(began).Seconds(), transfer.Arrived()/1e6, relay)
	if gap, err = transfer.Finish(); err != nil {
		return 0, 0, err
	}
	fmt.Fprintf(out, "%5.1f s  %4d MB  every byte is right\n", time.Since(began).Seconds(), transfer.Arrived()/1e6)
	return transfer.Arrived(), gap, errors.Join(w.Show(ctx, out, "gw-lagos", "status"), w.Run(ctx, relay, "--relay-tls", "443"))
}
