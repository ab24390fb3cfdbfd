//go:build linux

package main

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/generated"
	"github.com/planetmesh/planetmesh/lab/plot"
)

// raw is one measurement as it is kept beside the document.
type raw struct {
	Variant       string        `json:"variant"`
	Round         int           `json:"round"`
	BitsPerSecond []float64     `json:"bitsPerSecond"` // in the order of the table's flows
	RTT           time.Duration `json:"rttNanos"`
	RTTP99        time.Duration `json:"rttP99Nanos"`
	LoadedRTT     time.Duration `json:"loadedRttNanos"`
	LoadedRTTP99  time.Duration `json:"loadedRttP99Nanos"`
	LoadedLoss    float64       `json:"loadedPingLoss"`
	SmallPackets  float64       `json:"smallPacketsPerSecond"`
	CPUPerPacket  time.Duration `json:"cpuPerSmallPacketNanos"`
	CPUPerGB      float64       `json:"cpuSecondsPerGB"`
	Memory        int64         `json:"residentBytes"`
	PerForwarded  time.Duration `json:"forwardedPacketNanos"`
}

// rawFile gets the raw data of a suite that is plotted. No page shows that data.
const rawFile = "bin/bench-figures.jsonl"

// keep writes the raw data to the file figures, and the plot beside the document.
func (r report) keep(document, figures string) error {
	svg := filepath.Join(filepath.Dir(document), "bench.svg")
	var lines strings.Builder
	for _, name := range r.options.variants {
		for i, s := range r.results[name] {
			b, err := json.Marshal(raw{
				name, i + 1, s.rate[:], s.rttMed, s.rttP99, s.loadMed, s.loadP99, s.loadLost, s.packets, s.cpuPerPacket, s.cpuPerGB, s.memory, s.perForwarded,
			})
			if err != nil {
				return err
			}
			lines.Write(append(b, '\n'))
		}
	}
	return errors.Join(
		os.MkdirAll(filepath.Dir(figures), 0o755),
		os.WriteFile(figures, []byte(lines.String()), 0o644),
		os.WriteFile(svg, r.plot(), 0o644),
	)
}

// bars are the diagrams of the plot.
var bars = []struct {
	title, unit string
	value       func(sample) float64
}{
	{"TCP, mean of all flows", "Gbit/s", func(s sample) float64 { return s.total() / float64(len(flows)) / 1e9 }},
	{"Small packets", "1000/s", func(s sample) float64 { return s.packets / 1e3 }},
	{"CPU time", "s/GB", func(s sample) float64 { return s.cpuPerGB }},
	{"Round trip under load, p99", "ms", func(s sample) float64 { return float64(s.loadP99) / 1e6 }},
}

// plot is an SVG with a bar for the median of each tunnel, and a line from the smallest to
// the largest value.
func (r report) plot() []byte {
	p := plot.Bars{Highlight: meshd}
	for _, name := range r.options.variants {
		if r.options.suite.variants[name].processes > 0 {
			p.Labels = append(p.Labels, name)
		}
	}
	for _, d := range bars {
		chart := plot.BarChart{Title: d.title + ", " + d.unit}
		for _, name := range p.Labels {
			all := values(r.results[name], d.value)
			chart.Bars = append(chart.Bars, plot.Bar{Value: generated.Median(all), Min: slices.Min(all), Max: slices.Max(all)})
		}
		p.Charts = append(p.Charts, chart)
	}
	return p.SVG()
}
