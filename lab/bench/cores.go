//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
)

// coresCase is a row of the section's table.
type coresCase struct {
	variant string
	decrypt bool
	peers   int
}

func (c coresCase) direction() string {
	if c.decrypt {
		return "decrypt"
	}
	return "encrypt"
}

// coresReport is the result of the section.
type coresReport struct {
	cases   []coresCase
	cores   []int                     // 1, 2, 4 and so on, as far as the machine has them
	results map[coresCase][][]float64 // Gbit/s, by the index in cores and by round
}

// measureCores runs one WireGuard device that is fed from memory, on ever more cores.
func measureCores(ctx context.Context, o options, p programs, out io.Writer) (string, error) {
	r := coresReport{results: make(map[coresCase][][]float64)}
	for n := 1; n <= runtime.NumCPU(); n *= 2 {
		r.cores = append(r.cores, n)
	}
	for _, name := range []string{wireguard, meshd} {
		if slices.Contains(o.variants, name) {
			r.cases = append(r.cases, coresCase{name, false, 1}, coresCase{name, false, 8}, coresCase{name, true, 1}, coresCase{name, true, 8})
		}
	}
	for _, c := range r.cases {
		r.results[c] = make([][]float64, len(r.cores))
	}
	for round := range o.rounds {
		for _, c := range rotated(r.cases, round) {
			for _, n := range rotated(r.cores, round) {
				rate, err := c.measure(ctx, o, p, n)
				if err != nil {
					return "", err
				}
				i := slices.Index(r.cores, n)
				r.results[c][i] = append(r.results[c][i], rate)
				fmt.Fprintf(out, "round %d/%d  %-14s  %s, peers %d, cores %d: %.2f Gbit/s\n", round+1, o.rounds, c.variant, c.direction(), c.peers, n, rate)
			}
		}
	}
	return r.markdown(), nil
}

// measure returns Gbit/s.
func (c coresCase) measure(ctx context.Context, o options, p programs, cores int) (float64, error) {
	profile := ""
	if p.profiles != "" {
		profile = filepath.Join(p.profiles, fmt.Sprintf("%s-%s-peers=%d-cores=%d.pprof", c.variant, c.direction(), c.peers, cores))
	}
	settings := fmt.Sprintf(`{"MTU": %d, "Library": %t, "Profile": %q, "Memory": {"Decrypt": %t, "Peers": %d, "Duration": %d}}`,
		innerMTU, c.variant == wireguard, profile, c.decrypt, c.peers, o.duration/2)
	cmd := exec.CommandContext(ctx, p.wgbench, settings)
	cmd.Env = append(os.Environ(), fmt.Sprint("GOMAXPROCS=", cores))
	text, err := cmd.CombinedOutput()
	if err != nil {
		return 0, fmt.Errorf("wgbench %s: %w: %s", settings, err, text)
	}
	rate, err := strconv.ParseFloat(strings.TrimSpace(string(text)), 64)
	return rate / 1e9, err
}

func (r coresReport) markdown() string {
	var b strings.Builder
	b.WriteString("\nInner packets in Gbit/s, and the ratio to one core, median (smallest to largest):\n\n| device of | direction | peers | 1 core |")
	for _, n := range r.cores[1:] {
		fmt.Fprintf(&b, " %d cores | ratio |", n)
	}
	b.WriteString("\n|---|---|---:|" + strings.Repeat("---:|", 2*len(r.cores)-1) + "\n")
	for _, c := range r.cases {
		one := r.results[c][0]
		fmt.Fprintf(&b, "| %s | %s | %d | %.1f |", c.variant, c.direction(), c.peers, spreadOf(one).median)
		for _, rates := range r.results[c][1:] {
			ratio := ratioOf(rates, one)
			fmt.Fprintf(&b, " %.1f | %s |", spreadOf(rates).median, ratio.digits(2))
		}
		b.WriteString("\n")
	}
	return b.String()
}
