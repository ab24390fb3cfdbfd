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

// The example workloads run in every pod of a run. Each waits until all pods are up, measures, writes MetricsFile, and
// waits for the other pods again. Their barrier works by UDP probes between the pods, and does not involve the runner.

const (
	startPort  = Port + 1 // for the barrier at the start of a workload
	endPort    = Port + 2 // for the barrier at the end
	blocksPort = 8333
)

// barrier waits until all pods of the run have called barrier with this port. Each pod answers probes on the port, and
// probes the other pods until all have answered. The pod keeps answering until ctx ends.
// barrier returns the addresses of all pods, and the index of this pod among them.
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
	go func() { _ = s.echo(ctx) }() // echo always ends with an error, normally because ctx has ended
	silent := without(all, self)    // the pods that have not answered yet
	complete := errors.New("all pods have answered")
	nextRound := func() (round, error) { return round{slices.Clone(silent), 200 * time.Millisecond}, nil }
	err = probe(ctx, port, nextRound, func(s Sample) error {
		if s.RTT > 0 {
			silent = slices.DeleteFunc(silent, func(a netip.Addr) bool { return a == s.To })
		}
		if len(silent) == 0 {
			return complete // an error is the only way to end probe from here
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
	// Another pod may exit before this pod has received a reply from it. Without a timeout, this pod would then wait for ever.
	limited, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	if _, _, err := barrier(limited, endPort); limited.Err() == nil && err != nil {
		return err
	}
	return sleep.For(ctx, time.Second)
}

// newBlocks returns the example workload blocks, in which the pods spread blocks by gossip, as the nodes of Bitcoin do.
// The pods mine (create) one block each, in the order of PeersFile. The number of a block is the index of its miner, in
// one byte. Each pod writes as metrics how long the other pods' blocks took to arrive.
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
				took := time.Since(mined)
				if int(block) != self {
					fmt.Fprintf(cmd.OutOrStdout(), "block %d arrived after %v\n", block, took.Round(time.Millisecond))
					delays <- took
				}
			})
			// The pod controls its own gossip node by sending it messages. Repeat makes the node announce all its blocks
			// again, in case announcements were lost.
			go func() { // until ctx ends
				for sleep.For(ctx, 3*time.Second) == nil {
					_, _ = conn.WriteTo(blocks.Repeat(), at(self)) // after an error, the next repetition is soon enough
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

// newPing returns the example workload ping. It probes the echo servers that the start barrier has left running.
// Each lost probe counts as an outage of one interval.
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
				samples[s.To] = append(samples[s.To], s)
				if series && s.RTT > 0 {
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
