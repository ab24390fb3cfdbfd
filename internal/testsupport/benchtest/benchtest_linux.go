// Package benchtest has what the benchmarks of make bench-commands share: the sizes of their meshes, the rules of their ACLs, and
// the measurement. lab/bench/commands turns their output into a table.
package benchtest

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Size is the size of a mesh.
type Size struct{ Gateways, Rules int }

// Sizes differ in one number from each to the next, so that growth has one cause.
var Sizes = []Size{{2, 10}, {100, 10}, {100, 2000}}

// String is the name of a sub-benchmark.
func (s Size) String() string { return fmt.Sprintf("gateways=%d,rules=%d", s.Gateways, s.Rules) }

// Site is the name of site i, whose gateway is gw-siteI.
func Site(i int) string { return fmt.Sprint("site", i) }

// LAN is the prefix of site i.
func LAN(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 1, byte(i), 0}), 24)
}

// ChangedService occurs once in each ACL. A benchmark replaces it by OtherService, to change one rule.
const (
	ChangedService = "udp 65001"
	OtherService   = "udp 65002"
)

// ACL returns random rules between the sites, LANs and hosts of the mesh. Half of the rules are about site 0. Pings and the TCP
// ports below 1024 are allowed.
func (s Size) ACL() string {
	random := rand.New(rand.NewPCG(1, 2))
	party := func(site int) string {
		host := LAN(site).Addr().As4()
		host[3] = byte(1 + random.IntN(254))
		return []string{"site:" + Site(site), LAN(site).String(), netip.AddrFrom4(host).String()}[random.IntN(3)]
	}
	const ending = "allow from any to any icmp\nallow from any to any tcp 1-1023\ndeny from any to any\n"
	var text strings.Builder
	fmt.Fprintf(&text, "allow from any to site:%s %s\n", Site(0), ChangedService)
	const fixed = 6 // the first rule, the ending, and two rules that the default verdict adds
	for i := range s.Rules - fixed {
		to := i % 2 * random.IntN(s.Gateways)
		from := (to + 1 + random.IntN(s.Gateways-1)) % s.Gateways
		first := 1024 + random.IntN(60000)
		ports := fmt.Sprint(first)
		if random.IntN(4) == 0 {
			ports += fmt.Sprint("-", first+1+random.IntN(100))
		}
		verdict, protocol := []string{"allow", "deny"}[random.IntN(2)], []string{"tcp", "udp"}[random.IntN(2)]
		fmt.Fprintf(&text, "%s from %s to %s %s %s\n", verdict, party(from), party(to), protocol, ports)
	}
	return text.String() + ending
}

// Measure calls prepare in each iteration, and measures the function that prepare returns. It reports the least time, CPU time and
// allocated bytes of all iterations, because the rest of the process and of the machine can only add to them.
// Give the number of iterations, as in -benchtime 3x.
func Measure(b *testing.B, prepare func() (operation func())) {
	b.Helper()
	var times, cpuTimes, bytes []float64
	for b.Loop() {
		operation := prepare()
		runtime.GC()
		settle(b)
		before := readUsage(b)
		operation()
		after := readUsage(b)
		times = append(times, float64(after.at.Sub(before.at)))
		cpuTimes = append(cpuTimes, float64(after.cpu-before.cpu))
		bytes = append(bytes, float64(after.allocated-before.allocated))
	}
	b.ReportMetric(slices.Min(times), "ns/op")
	b.ReportMetric(slices.Min(cpuTimes), "cpu-ns/op")
	b.ReportMetric(slices.Min(bytes), "allocated-B/op")
}

// settle waits up to a second until the work that a preparation has caused in the background is over.
func settle(b *testing.B) {
	const window = 20 * time.Millisecond
	for range time.Second / window {
		before := readUsage(b)
		time.Sleep(window)
		if readUsage(b).cpu-before.cpu < window/10 {
			return
		}
	}
}

// usage is what the process has used up to some time.
type usage struct {
	at        time.Time
	cpu       time.Duration
	allocated uint64
}

func readUsage(b *testing.B) usage {
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	var cpu unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &cpu); err != nil {
		b.Fatal(err)
	}
	return usage{time.Now(), time.Duration(cpu.Nano()), memory.TotalAlloc}
}
