//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/lab/generated"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// sample is what one round measured of one variant.
type sample struct {
	rate     [len(flows)]float64 // bit/s
	rttMed   time.Duration
	rttP99   time.Duration
	cpuPerGB float64 // processor seconds of all tunnel processes for each 10^9 bytes; 0 without processes
	cpuShare float64 // of cpuPerGB, the part of the first site's process

	// Only in suites with small packets.
	loadMed, loadP99 time.Duration // of answered pings, while four streams fill the line
	loadLost         float64       // share of those pings that got no answer
	packets          float64       // small ones that arrive in a second
	cpuPerPacket     time.Duration // of all tunnel processes, for a small packet
	perForwarded     time.Duration // for a small packet that does not touch the tunnel
	memory           int64         // resident, of all tunnel processes, at the end
}

// flows are the throughput measurements of a round. The host of site 1 sends
// in those that are not reversed.
var flows = [...]struct {
	name    string
	streams int
	reverse bool
}{
	{"1 stream →", 1, false},
	{"1 stream ←", 1, true},
	{"4 streams →", 4, false},
	{"4 streams ←", 4, true},
}

// total is the sum over all flows.
func (s sample) total() float64 {
	sum := 0.0
	for _, r := range s.rate {
		sum += r
	}
	return sum
}

// String is one line of progress.
func (s sample) String() string {
	var b strings.Builder
	for i, f := range flows {
		fmt.Fprintf(&b, "%s %.2f  ", f.name, s.rate[i]/1e9)
	}
	fmt.Fprintf(&b, "Gbit/s  rtt %v  cpu %.2f s/GB", s.rttMed, s.cpuPerGB)
	if s.packets > 0 {
		fmt.Fprintf(&b, "  under load %v, p99 %v  %.0f k packets/s, cpu %v each", s.loadMed, s.loadP99, s.packets/1e3, s.cpuPerPacket)
	}
	return b.String()
}

// connect builds a world and returns when its LANs are connected. The caller closes it.
func (v variant) connect(ctx context.Context, l line, p programs) (bed, error) {
	ctx, cancel := context.WithTimeout(ctx, upTimeout)
	defer cancel()
	b, err := v.open(ctx, l, p)
	if err == nil && len(b.processes) != v.processes {
		err = fmt.Errorf("%d tunnel processes, not %d", len(b.processes), v.processes)
	}
	if err == nil {
		if _, err = b.world.Host(near).Ping(ctx, b.world.Host(far).Addr()); err != nil {
			err = fmt.Errorf("%s does not answer %s: %w", far, near, err)
		}
	}
	if err != nil {
		return bed{}, errors.Join(fmt.Errorf("%w%s", err, b.logs()), b.close())
	}
	return b, nil
}

// close ends the world, if there is one.
func (b bed) close() error {
	if b.world == nil {
		return nil
	}
	b.stop()
	var errs []error
	for _, d := range b.delays {
		errs = append(errs, d.close())
	}
	return errors.Join(append(errs, b.world.Close())...)
}

// measure connects the LANs without a line between the gateways, and measures.
func measure(ctx context.Context, o options, name string, p programs) (s sample, err error) {
	b, err := o.suite.variants[name].connect(ctx, line{}, p)
	if err != nil {
		return s, err
	}
	defer func() { err = errors.Join(err, b.close()) }()
	idle, err := b.idle(ctx)
	if err != nil {
		return s, err
	}
	s.rttMed, s.rttP99 = generated.Percentile(idle, 50), generated.Percentile(idle, 99)
	if err := b.throughput(ctx, flowLength(name, judgedByRate, o.duration), &s); err != nil {
		return s, fmt.Errorf("%w%s", err, b.logs())
	}
	if !o.suite.small {
		return s, nil
	}
	duration := o.duration
	if err := errors.Join(b.loaded(ctx, duration, &s), b.small(ctx, duration, &s), b.forwarded(ctx, duration/2, &s), b.resident(&s)); err != nil {
		return s, fmt.Errorf("%w%s", err, b.logs())
	}
	return s, nil
}

// throughput measures all flows and the processor time that they cost.
func (b bed) throughput(ctx context.Context, duration time.Duration, s *sample) error {
	before, err := b.cpu()
	if err != nil {
		return err
	}
	var bytes int64
	for i, f := range flows {
		t, err := b.world.Throughput(ctx, netlab.ThroughputOptions{From: near, To: far, Streams: f.streams, Reverse: f.reverse, Duration: duration})
		if err != nil {
			return err
		}
		if t.Bytes == 0 {
			return fmt.Errorf("%s: nothing arrived", f.name)
		}
		s.rate[i] = t.BitsPerSecond()
		bytes += t.Bytes
	}
	after, err := b.cpu()
	if err != nil {
		return err
	}
	if err := b.unfragmented(); err != nil {
		return err
	}
	if len(b.processes) == 0 {
		return nil
	}
	used := func(i int) float64 { return (after[i] - before[i]).Seconds() }
	for i := range after {
		s.cpuPerGB += used(i) / (float64(bytes) / 1e9)
	}
	if s.cpuPerGB == 0 {
		return errors.New("the tunnel processes did nothing: packets take another way")
	}
	s.cpuShare = used(0) / (float64(bytes) / 1e9)
	return nil
}

// cpu is the processor time that each process has used so far.
func (b bed) cpu() ([]time.Duration, error) {
	var all []time.Duration
	for _, p := range b.processes {
		// The clock of clock_getcpuclockid(3), as make_process_cpuclock of Linux has it. /proc counts in steps of 10 ms.
		const schedulerClock = 2
		var t unix.Timespec
		if err := unix.ClockGettime(int32(^p.Pid()<<3|schedulerClock), &t); err != nil {
			return nil, fmt.Errorf("read the CPU time of process %d: %w", p.Pid(), err)
		}
		all = append(all, time.Duration(t.Nano()))
	}
	return all, nil
}

// stopTimeout is how long a process may take to write its profile.
const stopTimeout = 5 * time.Second

// stop lets processes that write profiles do so. The world ends them in any case.
func (b bed) stop() {
	if !b.profiled {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	for _, p := range b.processes {
		_ = p.Stop(ctx) // OpenVPN says on SIGTERM what is no error
	}
}

// unfragmented is an error if the gateways have fragmented packets.
func (b bed) unfragmented() error {
	sum := 0
	for _, s := range sides() {
		err := b.world.Host(s.host).Do(func() error {
			// Of this thread, which Do has moved to the host.
			text, err := os.ReadFile("/proc/thread-self/net/snmp")
			if err != nil {
				return err
			}
			n, err := parseFragments(string(text))
			sum += n
			return err
		})
		if err != nil {
			return err
		}
	}
	if sum > 0 {
		return fmt.Errorf("the gateways made %d fragments: the MTU is wrong", sum)
	}
	return nil
}

// parseFragments reads FragCreates of IPv4 out of /proc/net/snmp, where a line
// of names precedes a line of values.
func parseFragments(text string) (int, error) {
	var names []string
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) == 0 || fields[0] != "Ip:" {
			continue
		}
		if names == nil {
			names = fields
			continue
		}
		if i := slices.Index(names, "FragCreates"); i > 0 && i < len(fields) {
			return strconv.Atoi(fields[i])
		}
	}
	return 0, errors.New("no FragCreates in the kernel's statistics")
}

// logs is the end of what the processes wrote, for errors.
func (b bed) logs() string {
	const most = 1000
	var out strings.Builder
	for _, p := range b.processes {
		if l := strings.TrimSpace(p.Log()); l != "" {
			fmt.Fprintf(&out, "\n%s", l[max(0, len(l)-most):])
		}
	}
	return out.String()
}
