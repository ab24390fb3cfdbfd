//go:build linux

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// inventoryFile is that of the demo.
const inventoryFile = "lab/demo/kube/inventory.yaml"

// withKubeinit builds the cluster with one kubeinit apply.
func withKubeinit(ctx context.Context, w *kubelab.World, o options) (figure, error) {
	text, err := os.ReadFile(inventoryFile)
	if err != nil {
		return figure{}, err
	}
	text = bytes.Replace(text, []byte("endpoint: proxy"), []byte("endpoint: haproxy"), 1) // as the script does
	operator := w.Operator()
	if err := operator.Net().WriteFile(filepath.Join(operator.Home(), "cluster.yaml"), w.Assets().Inventory(text), 0o644); err != nil {
		return figure{}, err
	}
	before, err := w.Usage()
	if err != nil {
		return figure{}, err
	}
	c := operator.Command(ctx, o.kubeinit, "apply", "-f", "cluster.yaml", "--yes", "--json")
	var stdout, stderr bytes.Buffer
	c.Stdout, c.Stderr = &stdout, &stderr
	if err := c.Run(); err != nil {
		return figure{}, fmt.Errorf("kubeinit apply: %w: %s", err, stderr.Bytes())
	}
	f, initBegan, err := readResult(stdout.Bytes())
	if err != nil {
		return figure{}, err
	}
	f.own.CPU = c.ProcessState.UserTime() + c.ProcessState.SystemTime()
	if u, ok := c.ProcessState.SysUsage().(*syscall.Rusage); ok {
		f.own.Memory = u.Maxrss << 10 // getrusage(2): kilobytes
	}
	return f, f.finish(ctx, w, initBegan, before)
}

// line is what is read of a line of kubeinit's output: when the phase init began is
// in the line of the result, how long all of them took in that of the report.
type line struct {
	Kind   string `json:"kind"`
	Result struct {
		Phases []struct {
			Phase string    `json:"phase"`
			Began time.Time `json:"began"`
		} `json:"phases"`
	} `json:"result"`
	Report struct {
		Phases []struct {
			Name string        `json:"name"`
			Took time.Duration `json:"took"`
		} `json:"phases"`
	} `json:"report"`
}

// readResult reads the phases from kubeinit's JSON lines, and when init began.
func readResult(lines []byte) (f figure, initBegan time.Time, err error) {
	for text := range bytes.Lines(lines) {
		var l line
		if err := json.Unmarshal(text, &l); err != nil {
			return figure{}, time.Time{}, fmt.Errorf("kubeinit's output: %w", err)
		}
		for _, p := range l.Result.Phases {
			if p.Phase == "init" {
				initBegan = p.Began
			}
		}
		for _, p := range l.Report.Phases {
			f.phases = append(f.phases, phase{p.Name, p.Took})
		}
	}
	if initBegan.IsZero() || len(f.phases) == 0 {
		return figure{}, time.Time{}, errors.New("kubeinit's output names no phase init, or no times")
	}
	return f, initBegan, nil
}

// finish fills in what both variants have: the time until the last node became ready,
// which the API keeps to the second, and what the machines needed.
func (f *figure) finish(ctx context.Context, w *kubelab.World, began time.Time, before kubelab.Usage) error {
	plane := w.Host("master01")
	if _, err := plane.Exec(ctx, "kubectl", "wait", "--for=condition=Ready", "nodes", "--all", "--timeout=300s"); err != nil {
		return err
	}
	usage, err := w.Usage()
	if err != nil {
		return err
	}
	out, err := plane.Exec(ctx, "kubectl", "get", "nodes", "-o", `jsonpath={range .items[*]}{.status.conditions[?(@.type=="Ready")].lastTransitionTime}{"\n"}{end}`)
	if err != nil {
		return err
	}
	ready, err := readyAt(out)
	if err != nil {
		return err
	}
	f.took = ready.Sub(began.Truncate(time.Second))
	f.usage = kubelab.Usage{CPU: usage.CPU - before.CPU, Memory: usage.Memory}
	return nil
}

// readyAt is the latest of seven times, one on each line.
func readyAt(text string) (time.Time, error) {
	var last time.Time
	lines := strings.Fields(text)
	if len(lines) != 7 {
		return last, fmt.Errorf("%d nodes, want 7: %q", len(lines), text)
	}
	for _, line := range lines {
		at, err := time.Parse(time.RFC3339, line)
		if err != nil {
			return last, err
		}
		if at.After(last) {
			last = at
		}
	}
	return last, nil
}
