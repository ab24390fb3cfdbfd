//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/lab/generated"
)

// smallSize is the payload of a small packet in bytes, like that of voice and games.
const smallSize = 64

// small measures how many small packets of one flow arrive in a second, and the
// processor time that each of them costs.
func (b bed) small(ctx context.Context, duration time.Duration, s *sample) error {
	before, err := b.cpu()
	if err != nil {
		return err
	}
	arrived, err := b.blast(ctx, duration)
	if err != nil {
		return fmt.Errorf("small packets: %w", err)
	}
	after, err := b.cpu()
	if err != nil {
		return err
	}
	s.packets = float64(arrived) / duration.Seconds()
	for i := range after {
		s.cpuPerPacket += (after[i] - before[i]) / time.Duration(max(arrived, 1))
	}
	return nil
}

// blast sends datagrams for some time and counts those that arrive.
func (b bed) blast(ctx context.Context, duration time.Duration) (arrived int, err error) {
	to, err := b.world.Host(far).ListenPacket(ctx, "udp", netip.AddrPortFrom(b.world.Host(far).Addr(), 0).String())
	if err != nil {
		return 0, err
	}
	defer func() { _ = to.Close() }()
	from, err := b.world.Host(near).Dial(ctx, "udp", to.LocalAddr().String())
	if err != nil {
		return 0, err
	}
	defer func() { _ = from.Close() }()
	end := time.Now().Add(duration)
	if err := errors.Join(to.SetReadDeadline(end), from.SetWriteDeadline(end)); err != nil {
		return 0, err
	}
	var sender sync.WaitGroup
	sender.Go(func() { // ends with its deadline
		for packet := make([]byte, smallSize); time.Now().Before(end); {
			_, _ = from.Write(packet) // what is lost is not counted
		}
	})
	for packet := make([]byte, smallSize); ; arrived++ {
		if _, _, err := to.ReadFrom(packet); err != nil {
			break // the deadline
		}
	}
	sender.Wait()
	return arrived, nil
}

// loaded measures round trips while four streams saturate the CPUs: with the default duration, 1,000 pings.
func (b bed) loaded(ctx context.Context, duration time.Duration, s *sample) error {
	parts, err := b.load(ctx, load{warmUp: duration / 4, parts: []time.Duration{2 * duration}, interval: 2 * time.Millisecond})
	if err != nil {
		return err
	}
	sent := len(parts[1].rtts)
	answered := slices.DeleteFunc(parts[1].rtts, func(rtt time.Duration) bool { return rtt >= lostPing })
	if len(answered) == 0 {
		return fmt.Errorf("none of %d pings was answered under load", sent)
	}
	s.loadMed, s.loadP99 = generated.Percentile(answered, 50), generated.Percentile(answered, 99)
	s.loadLost = 1 - float64(len(answered))/float64(sent)
	return nil
}

// resident is the memory that the tunnel processes have.
func (b bed) resident(s *sample) error {
	for _, p := range b.processes {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", p.Pid())) // proc_pid_statm(5): size, resident, in pages
		if err != nil {
			return err
		}
		var size, pages int64
		if _, err := fmt.Sscan(string(text), &size, &pages); err != nil {
			return err
		}
		s.memory += pages * int64(os.Getpagesize())
	}
	return nil
}

// small is the table of small packets, and of round trips under load.
func (r report) small(g group) string {
	var b strings.Builder
	b.WriteString("\nSmall packets, and round trips while four streams saturate the link; in brackets the ratio to " + g.baseline + ":\n\n" +
		"| variant | 1000 packets/s | CPU µs each | RTT median µs | RTT p99 µs | memory MiB | pings lost % |\n|---|---:|---:|---:|---:|---:|---:|\n")
	for _, name := range g.order {
		fmt.Fprintf(&b, "| %s |", name)
		for _, value := range []func(sample) float64{
			func(s sample) float64 { return s.packets / 1e3 },
			func(s sample) float64 { return float64(s.cpuPerPacket) / 1e3 },
			func(s sample) float64 { return float64(s.loadMed) / 1e3 },
			func(s sample) float64 { return float64(s.loadP99) / 1e3 },
			func(s sample) float64 { return float64(s.memory) / (1 << 20) },
		} {
			fmt.Fprintf(&b, " %.0f", generated.Median(values(r.results[name], value)))
			if name != g.baseline && r.paired(g, name) {
				fmt.Fprintf(&b, " (%.2f)", r.ratio(g, name, value).median)
			}
			b.WriteString(" |")
		}
		fmt.Fprintf(&b, " %.1f |\n", 100*generated.Median(values(r.results[name], func(s sample) float64 { return s.loadLost })))
	}
	return b.String()
}
