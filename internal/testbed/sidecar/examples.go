package sidecar

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/emulation/blocks"
	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

const (
	startPort  = Port + 1
	endPort    = Port + 2
	blocksPort = 8333
)

// barrier returns the addresses of the run's pods and this pod's index, once all of them have called it. It goes on
// answering probes on the port until ctx ends.
func barrier(ctx context.Context, port uint16) (all []netip.Addr, self int, err error) {
	if all, self, err = readPeers(); err != nil {
		return nil, 0, err
	}
	if self < 0 || len(all) < 2 {
		return nil, 0, fmt.Errorf("%s has %d pods; want this pod and at least one other", PeersFile, len(all))
	}
	s, err := listen(netip.AddrPortFrom(netip.Addr{}, port))
	if err != nil {
		return nil, 0, err
	}
	go func() { _ = s.echo(ctx) }()
	silent, complete := without(all, self), errors.New("all pods have answered")
	err = probe(ctx, port, func() (round, error) { return round{slices.Clone(silent), 200 * time.Millisecond}, nil }, func(s Sample) error {
		if silent = slices.DeleteFunc(silent, func(a netip.Addr) bool { return a == s.To && s.RTT > 0 }); len(silent) == 0 {
			return complete
		}
		return nil
	})
	if !errors.Is(err, complete) {
		return nil, 0, err
	}
	return all, self, nil
}

// finish writes the metrics, and keeps the pod answering until the others have finished too.
func finish(ctx context.Context, metrics []byte) error {
	if err := os.WriteFile(OutputDir+"/"+MetricsFile, metrics, 0o644); err != nil {
		return err
	}
	// A pod that has missed the last reply of another one would wait for ever.
	limited, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	if _, _, err := barrier(limited, endPort); limited.Err() == nil && err != nil {
		return err
	}
	return sleep.For(ctx, time.Second)
}

func newBlocks() *cobra.Command {
	var interval time.Duration
	cmd := &cobra.Command{
		Use:   "blocks",
		Short: "Example workload: each pod mines one block, and all spread the blocks by gossip",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := context.WithCancel(cmd.Context())
			defer cancel()
			conn, err := net.ListenPacket("udp", fmt.Sprint(":", blocksPort))
			if err != nil {
				return err
			}
			defer conn.Close()
			all, self, err := barrier(ctx, startPort)
			if err != nil {
				return err
			}
			if len(all) > 256 {
				return fmt.Errorf("%d pods; want at most 256", len(all))
			}
			at := func(i int) net.Addr { return net.UDPAddrFromAddrPort(netip.AddrPortFrom(all[i], blocksPort)) }
			var neighbours []net.Addr
			for _, i := range blocks.Neighbours(len(all))[self] {
				neighbours = append(neighbours, at(i))
			}
			delays := make(chan time.Duration, 256)
			go blocks.Node(conn, neighbours, func(block byte, mined time.Time) { // until conn is closed
				if took := time.Since(mined); int(block) != self {
					fmt.Fprintf(cmd.OutOrStdout(), "block %d arrived after %v\n", block, took.Round(time.Millisecond))
					delays <- took
				}
			})
			go func() { // until ctx ends
				for sleep.For(ctx, 3*time.Second) == nil {
					_, _ = conn.WriteTo(blocks.Repeat(), at(self)) // the next one will do
				}
			}()
			if err := sleep.For(ctx, time.Second+time.Duration(self)*interval); err != nil {
				return err
			}
			if _, err := conn.WriteTo(blocks.Mine(byte(self)), at(self)); err != nil {
				return err
			}
			var metrics []byte
			for range len(all) - 1 {
				select {
				case d := <-delays:
					metrics = fmt.Appendf(metrics, "propagation_ms,%.3f\n", d.Seconds()*1000)
				case <-ctx.Done():
					return ctx.Err()
				}
			}
			return finish(ctx, metrics)
		},
	}
	cmd.Flags().DurationVar(&interval, "interval", 500*time.Millisecond, "time between two blocks")
	return cmd
}

func newPing() *cobra.Command {
	const interval = 100 * time.Millisecond
	var duration time.Duration
	var series bool
	cmd := &cobra.Command{
		Use:   "ping",
		Short: "Example workload: measure the RTT to every other pod, and how long it is unreachable",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := context.WithCancel(cmd.Context())
			defer cancel()
			all, self, err := barrier(ctx, startPort)
			if err != nil {
				return err
			}
			var metrics []byte
			samples := map[netip.Addr][]Sample{}
			err = probe(ctx, startPort, rounds(int(duration/interval), without(all, self), interval), func(s Sample) error {
				if samples[s.To] = append(samples[s.To], s); series && s.RTT > 0 {
					metrics = fmt.Appendf(metrics, "reply_ms,%.3f,%.3f\n", s.RTT.Seconds()*1000, float64(s.Sent.UnixMilli())/1000)
				}
				return nil
			})
			if err != nil {
				return err
			}
			for _, to := range without(all, self) {
				rtt, lost := Median(samples[to])
				outage := time.Duration(lost) * interval
				fmt.Fprintf(cmd.OutOrStdout(), "%s: median RTT %v, unreachable for %v\n", to, rtt.Round(100*time.Microsecond), outage)
				metrics = fmt.Appendf(metrics, "outage_seconds,%.1f\n", outage.Seconds())
				if rtt > 0 {
					metrics = fmt.Appendf(metrics, "rtt_ms,%.3f\n", rtt.Seconds()*1000)
				}
			}
			return finish(ctx, metrics)
		},
	}
	cmd.Flags().DurationVar(&duration, "for", 10*time.Second, "how long to send ten probes a second to each pod")
	cmd.Flags().BoolVar(&series, "series", false, "also write the RTT and the time of each reply, as the metric reply_ms")
	return cmd
}
