package generated

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"
)

// Machine describes CPU, kernel and toolchain, for tables of what was
// measured.
func Machine() string {
	cpuinfo, _ := os.ReadFile("/proc/cpuinfo") // without it the model is unknown
	kernel, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	return fmt.Sprintf("%s, %d CPUs, Linux %s, %s",
		model(string(cpuinfo)), runtime.NumCPU(), strings.TrimSpace(string(kernel)), runtime.Version())
}

// model is the CPU's name in /proc/cpuinfo, without the word "Processor", which the manual does not use.
func model(cpuinfo string) string {
	for line := range strings.Lines(cpuinfo) {
		if key, value, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(key) == "model name" {
			words := slices.DeleteFunc(strings.Fields(value), func(word string) bool { return strings.EqualFold(word, "processor") })
			return strings.Join(words, " ")
		}
	}
	return "unknown CPU (" + runtime.GOARCH + ")"
}

// Median of an empty list is zero.
func Median(v []float64) float64 {
	if len(v) == 0 {
		return 0
	}
	v = slices.Sorted(slices.Values(v))
	if n := len(v); n%2 == 0 {
		return (v[n/2-1] + v[n/2]) / 2
	}
	return v[len(v)/2]
}

// Percentile is the smallest value that at least p percent of all do not
// exceed; of an empty list it is zero.
func Percentile(v []time.Duration, p int) time.Duration {
	if len(v) == 0 {
		return 0
	}
	v = slices.Sorted(slices.Values(v))
	return v[max((len(v)*p+99)/100, 1)-1]
}
