package sidecar

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

func newBarrier(v volumes) *cobra.Command {
	return &cobra.Command{
		Use:   "barrier NAME [ROUND]",
		Short: "In a pod: wait until a barrier of the experiment is released, and print the Unix time of the release",
		Args:  cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			arrival := Entry{Barrier: args[0]}
			if len(args) > 1 {
				round, err := strconv.Atoi(args[1])
				if err != nil || round < 1 || arrival.Barrier == StartBarrier {
					return cli.Usage(fmt.Errorf("round %q of %s: want a number from 1, and a barrier of spec.barriers", args[1], args[0]))
				}
				arrival.Round = round
			}
			release, err := v.awaitRelease(cmd.Context(), arrival)
			if err == nil {
				_, err = fmt.Fprintf(cmd.OutOrStdout(), "%.3f\n", float64(release.UnixMilli())/1000)
			}
			return err
		},
	}
}

// awaitRelease journals the arrival at a barrier, and returns at the time of the release.
func (v volumes) awaitRelease(ctx context.Context, arrival Entry) (release time.Time, _ error) {
	if err := v.journal(arrival); err != nil {
		return release, err
	}
	err := poll(ctx, func() (bool, error) {
		c, ok := v.control()
		first, known := c.Barriers[arrival.Barrier]
		switch last := c.Rounds[arrival.Barrier]; {
		case ok && !known:
			return false, cli.Hint(fmt.Errorf("the experiment has no barrier %q", arrival.Barrier),
				"add it to spec.barriers, with apiVersion planetmesh.io/v1alpha4")
		case arrival.Round <= 1:
			release = first
		case arrival.Round == last.Number:
			release = last.At
		case arrival.Round < last.Number: // the other pods have gone on
			release = time.Now()
		}
		return !release.IsZero(), nil
	})
	if err != nil {
		return release, err
	}
	return release, sleep.For(ctx, time.Until(release))
}
