package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

const (
	// drainQuiet is how long no packet must have passed. keepalived takes half of it to ask
	// and to move the router's address.
	drainQuiet = 3 * time.Second
	// drainLook is the pause between two looks at the traffic.
	drainLook = 250 * time.Millisecond
	// drainNoise is what WireGuard sends by itself at a look, in bytes: a keepalive each way.
	drainNoise = 64
)

func newDrain() *cobra.Command {
	var (
		p    places
		undo bool
		wait time.Duration
	)
	cmd := &cobra.Command{
		Use:   "drain",
		Short: "Let the other gateways of this site take over, before maintenance",
		Long: `Drain has other sites send to another gateway of this site, and "meshd health" fail here, so that
keepalived moves the address of the LAN's router. It returns when no packets pass here any more: then
this machine can be stopped. It changes nothing if no other gateway can take over.

The gateway stays drained, also over restarts, until "meshd drain --undo". If the others fail
meanwhile, it carries again.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			out := cmd.OutOrStdout()
			s, err := p.client().Drain(cmd.Context(), !undo)
			if err != nil {
				return explain(err, &p)
			}
			printCarriers(out, s)
			if undo || wait <= 0 {
				return nil
			}
			if err := awaitQuiet(cmd.Context(), p.client().Status, s, wait); err != nil {
				return explain(err, &p)
			}
			if len(s.Self.Relaying) > 0 {
				fmt.Fprintln(out, "it still relays for other sites, which need another relay when it stops")
			}
			fmt.Fprintln(out, "drained: no packets of this site pass here; afterwards: meshd drain --undo")
			return nil
		},
	}
	cmd.Flags().BoolVar(&undo, "undo", false, "take the usual place again")
	cmd.Flags().DurationVar(&wait, "wait", 30*time.Second, "how long packets may go on passing here; 0: do not look")
	p.addRun(cmd)
	return cmd
}

func printCarriers(w io.Writer, s ctl.Status) {
	for _, r := range s.Self.Routes {
		fmt.Fprintf(w, "%s carries %v\n", printable(carrierOf(s, r.Prefix)), r.Prefix)
	}
}

// awaitQuiet returns when no packets have passed for a while, or says with whom they still do.
func awaitQuiet(ctx context.Context, status func(context.Context) (ctl.Status, error), before ctl.Status, wait time.Duration) error {
	began := time.Now()
	for last := began; time.Since(last) < drainQuiet; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(drainLook):
		}
		now, err := status(ctx)
		if err != nil {
			return err
		}
		if with := talking(before, now); len(with) > 0 {
			if last = time.Now(); last.Sub(began) > wait {
				return cli.Hint(fmt.Errorf("drained, but after %v packets still pass between here and %s", wait, printable(strings.Join(with, ", "))),
					"hosts of the LAN still have this machine as their router, or it sends itself: tcpdump -ni "+shellWord(now.Self.Interface))
			}
		}
		before = now
	}
	return nil
}

// talking are the gateways with which packets passed between two looks.
func talking(before, now ctl.Status) (names []string) {
	had := make(map[string]uint64)
	for _, p := range before.Peers {
		had[p.ID] = p.RxBytes + p.TxBytes
	}
	for _, p := range now.Peers {
		if p.RxBytes+p.TxBytes > had[p.ID]+drainNoise {
			names = append(names, p.Gateway)
		}
	}
	return names
}
