// Paths measures NAT traversal and failover times with real gateways in network namespaces.
// It writes its figures into docs/.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/lab/generated"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

var (
	doc    = flag.String("doc", "", "page to write the table into; empty means none")
	trials = flag.Int("trials", 100, "of each fault")
	beside = flag.Int("beside", 4, "worlds at a time")
	only   = flag.String("only", "", "a part of the names of the faults or places to try; empty means all")
)

// line is that of each site to the internet: 20 ms there and back between two.
var line = netlab.Link{Delay: 5 * time.Millisecond}

// bench is one run.
type bench struct {
	meshd string
	out   io.Writer
}

func main() { meshlab.Main("paths", run) }

func run(ctx context.Context, meshd string, out io.Writer) error {
	b := bench{meshd, out}
	measure := map[string]func(context.Context) (string, error){
		"nat-table": b.table, "bench-failover": b.failover,
	}[flag.Arg(0)]
	if measure == nil || *trials < 1 || *beside < 1 {
		return errors.New("want the name of a make target, such as nat-table, after the flags, and at least one trial and one world")
	}
	target := "make " + flag.Arg(0)
	if *doc != "" { // now, not after minutes
		if _, err := generated.Replace(*doc, target, ""); err != nil {
			return err
		}
	}
	text, err := measure(ctx)
	text = fmt.Sprintf("Machine: %s. Command: `%s`, %s.\n\n%s", generated.Machine(), target, time.Now().UTC().Format(time.DateOnly), text)
	fmt.Fprintf(out, "\n%s\n", text)
	if err != nil || *doc == "" {
		return err
	}
	return generated.Write(*doc, target, text)
}

// world runs something among fresh sites.
func (b bench) world(ctx context.Context, sites []meshlab.Site, f func(context.Context, *meshlab.Internet) error) error {
	ctx, cancel := context.WithTimeout(ctx, 90*time.Second)
	defer cancel()
	sites = slices.Clone(sites)
	for i := range sites {
		sites[i].Link = line
	}
	w, err := meshlab.StartInternet(ctx, b.meshd, sites...)
	if err != nil {
		return err
	}
	if err = f(ctx, w); err != nil {
		err = errors.Join(err, w.Logs())
	}
	return errors.Join(err, w.Close())
}

// each does n things, up to limit at a time, until one fails.
func each(ctx context.Context, n, limit int, f func(ctx context.Context, i int) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(limit)
	for i := 0; i < n && ctx.Err() == nil; i++ {
		g.Go(func() error { return f(ctx, i) })
		time.Sleep(300 * time.Millisecond) // the building of a world is what costs
	}
	return g.Wait()
}

// seconds is a percentile in that unit.
func seconds(times []time.Duration, p int) float64 { return generated.Percentile(times, p).Seconds() }
