package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/generated"
	"github.com/planetmesh/planetmesh/internal/lab/meshlab"
	"github.com/planetmesh/planetmesh/internal/lab/netlab"
)

// Many short turns, because the difference that is looked for is smaller than the machine's drift.
const (
	unimpairedRounds = 61
	unimpairedTurn   = 500 * time.Millisecond
)

// unhooked builds a meshd into dir whose packets never meet an impairment.
func unhooked(ctx context.Context, dir string) (string, error) {
	const file, hook = "overlay/internal/datapath/wgfast/send.go", "take := d.take.Load()"
	text, err := os.ReadFile(file)
	if err != nil {
		return "", err
	}
	if bytes.Count(text, []byte(hook)) != 1 {
		return "", fmt.Errorf("%s: want %q once; name the line that looks for an impairment here", file, hook)
	}
	source, overlay, program := filepath.Join(dir, "send.go"), filepath.Join(dir, "overlay.json"), filepath.Join(dir, "meshd")
	replace, err := json.Marshal(map[string]map[string]string{"Replace": {file: source}})
	if err := errors.Join(err, os.WriteFile(overlay, replace, 0o600),
		os.WriteFile(source, bytes.Replace(text, []byte(hook), []byte("var take *func([]byte) bool"), 1), 0o600)); err != nil {
		return "", err
	}
	build := exec.CommandContext(ctx, "go", "build", "-trimpath", "-overlay", overlay, "-o", program, "./meshd")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if said, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("go build: %w: %s", err, said)
	}
	return program, nil
}

// unimpaired compares TCP that is not impaired with TCP that cannot be, in turns.
func (b bench) unimpaired(ctx context.Context) (_ string, err error) {
	dir, err := os.MkdirTemp("", "unimpaired")
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	plain, err := unhooked(ctx, dir)
	if err != nil {
		return "", err
	}
	cases := []struct{ name, meshd, impair string }{
		{"cannot be impaired", plain, ""},
		{"nothing is impaired", b.meshd, ""},
		{"another prefix is", b.meshd, "impair set --to 203.0.113.0/24 --delay 50ms"},
	}
	var worlds []*meshlab.Internet
	for _, c := range cases {
		w, failed := meshlab.StartInternet(ctx, c.meshd, meshlab.Site{Name: "a"}, meshlab.Site{Name: "b"})
		if failed != nil {
			return "", failed
		}
		defer func() { err = errors.Join(err, w.Close()) }()
		if err = w.Connect(ctx); err == nil && c.impair != "" {
			_, err = w.Meshd(ctx, "gw-a", strings.Fields(c.impair)...)
		}
		if worlds = append(worlds, w); err != nil {
			return "", err
		}
	}
	rates, ratios := make([][]float64, len(cases)), make([][]float64, len(cases))
	for round := range unimpairedRounds {
		for turn := range cases {
			i := (round + turn) % len(cases)
			t, err := worlds[i].World().Throughput(ctx, netlab.ThroughputOptions{From: "a", To: "b", Duration: unimpairedTurn})
			if err != nil {
				return "", err
			}
			rates[i] = append(rates[i], t.BitsPerSecond()/1e6)
		}
		for i := range cases {
			ratios[i] = append(ratios[i], rates[i][round]/rates[0][round])
		}
	}
	var text strings.Builder
	fmt.Fprintf(&text, "| TCP, medians of %d rounds | Mbit/s | ratio (quartiles) |\n|---|---:|---:|\n", unimpairedRounds)
	for i, c := range cases {
		r := slices.Sorted(slices.Values(ratios[i]))
		fmt.Fprintf(&text, "| %s | %.0f | %.3f (%.2f to %.2f) |\n", c.name, generated.Median(rates[i]), generated.Median(r), r[len(r)/4], r[3*len(r)/4])
	}
	text.WriteString(goal(generated.Median(ratios[1]) >= 0.97, "a ratio of 0.97 while nothing is impaired"))
	return text.String(), nil
}
