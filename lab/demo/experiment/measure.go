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
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// measure prints the time until a first report, and the cost of a run for each number of pods.
func (u user) measure(ctx context.Context, sizes []string) error {
	var rows []string
	for _, size := range sizes {
		pods, err := strconv.Atoi(size)
		if err != nil {
			return err
		}
		row, err := u.measureRun(ctx, pods)
		if err != nil {
			return err
		}
		rows = append(rows, row)
	}
	fmt.Fprintln(u.out, "\n| pods | verdict | ready after | report after | CPU time | peak PSS | for each pod |\n|---:|---|---:|---:|---:|---:|---:|")
	_, err := fmt.Fprintln(u.out, strings.Join(rows, "\n"))
	return err
}

func (u user) measureRun(ctx context.Context, pods int) (row string, _ error) {
	began := time.Now()
	name := fmt.Sprint("quiet-", pods)
	if err := u.command(ctx, "new", name, "--pods", strconv.Itoa(pods), "--", "sh", "-c", "exec sleep 30").Run(); err != nil {
		return "", err
	}
	file := filepath.Join(u.home, name+".yaml")
	text, err := os.ReadFile(file)
	if err != nil {
		return "", err
	}
	if err := os.WriteFile(file, bytes.Replace(text, []byte("runs: 1"), []byte("retries: 0"), 1), 0o644); err != nil {
		return "", err
	}
	cmd := u.command(ctx, "run", name+".yaml", "--backend", "local")
	if err := cmd.Start(); err != nil {
		return "", err
	}
	sampling, stop := context.WithCancel(ctx)
	peak := make(chan float64)
	go func() {
		var most float64
		for sleep.For(sampling, 10*time.Second) == nil {
			most = max(most, memory(strconv.Itoa(cmd.Process.Pid)))
		}
		peak <- most
	}()
	err = cmd.Wait()
	stop()
	mebibytes := <-peak
	records, _ := filepath.Glob(filepath.Join(u.home, name+"-results/*/*/run.json")) // the pattern is valid
	if len(records) != 1 {
		return "", errors.Join(err, errors.New("the run has no record"))
	}
	var record struct {
		Verdict string
		Metrics map[string]float64
	}
	text, err = os.ReadFile(records[0])
	if err := errors.Join(err, json.Unmarshal(text, &record)); err != nil {
		return "", err
	}
	cpu := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	return fmt.Sprintf("| %d | %s | %.2f s | %.0f s | %.1f s | %.0f MiB | %.1f MiB |",
		pods, record.Verdict, record.Metrics["ready_seconds"], time.Since(began).Seconds(), cpu.Seconds(), mebibytes, mebibytes/float64(pods)), nil
}

// memory returns the proportional set size of a process and its descendants, in MiB. Processes may end meanwhile.
func memory(pid string) (mebibytes float64) {
	text, _ := os.ReadFile("/proc/" + pid + "/smaps_rollup")
	_, rest, _ := strings.Cut(string(text), "\nPss:")
	_, _ = fmt.Sscan(rest, &mebibytes)
	mebibytes /= 1024
	lists, _ := filepath.Glob("/proc/" + pid + "/task/*/children")
	for _, list := range lists {
		children, _ := os.ReadFile(list)
		for child := range strings.FieldsSeq(string(children)) {
			mebibytes += memory(child)
		}
	}
	return mebibytes
}
