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
// A program may pass the same barrier repeatedly, in numbered rounds. The Control has the time of the first release, and
// the number and time of the latest release.
func (v volumes) awaitRelease(ctx context.Context, arrival Entry) (release time.Time, _ error) {
	if err := v.journal(arrival); err != nil {
		return release, err
	}
	err := poll(ctx, func() (bool, error) {
		c, hasControl := v.control()
		firstRelease, known := c.Barriers[arrival.Barrier]
		lastRound := c.Rounds[arrival.Barrier]
		switch {
		case hasControl && !known:
			return false, cli.Hint(fmt.Errorf("the experiment has no barrier %q", arrival.Barrier),
				"add it to spec.barriers, with apiVersion planetmesh.io/v1alpha4")
		case arrival.Round <= 1: // the first round, or the program has named no round
			release = firstRelease
		case arrival.Round == lastRound.Number:
			release = lastRound.At
		case arrival.Round < lastRound.Number: // the other pods are already in a later round
			release = time.Now()
		}
		return !release.IsZero(), nil // the time is zero until the runner has released this round
	})
	if err != nil {
		return release, err
	}
	return release, sleep.For(ctx, time.Until(release))
}
