//go:build linux

package main

import (
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

func TestReportComparesRoundByRound(t *testing.T) {
	took := map[string][]time.Duration{"kubeinit": {40, 90, 50}, "script": {80, 100, 50}}
	var all []figure
	for name, seconds := range took {
		for round, s := range seconds {
			all = append(all, figure{
				variant: name, round: round, took: s * time.Second, usage: kubelab.Usage{CPU: time.Minute, Memory: 1 << 30},
				phases: []phase{{"init", s * time.Second / 2}}, own: kubelab.Usage{CPU: time.Second, Memory: 50 << 20},
			})
		}
	}
	got := markdown(all, time.Date(2026, 11, 23, 0, 0, 0, 0, time.UTC))
	for _, want := range []string{
		"| kubeinit | 3 | 50 (40 to 90) | 60 (60 to 60) | 1024 (1024 to 1024) |", "| script | 3 | 80 (50 to 100) |",
		"round by round: 0.90 (0.50 to 1.00)", "| init | 25.0 (20.0 to 45.0) |", "1.0 (1.0 to 1.0) s of CPU time, at most 50 (50 to 50) MiB", "2026-11-23",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in\n%s", want, got)
		}
	}
}

func TestResultIsReadFromKubeinitsLines(t *testing.T) {
	began := time.Date(2026, 11, 23, 5, 0, 0, 0, time.UTC)
	lines := `{"v":1,"kind":"started","phase":"init"}
{"v":1,"kind":"result","result":{"began":"2026-11-23T05:00:10Z","phases":[{"phase":"prepare","began":"2026-11-23T05:00:10Z","duration":5000000000},{"phase":"init","began":"2026-11-23T05:00:15Z","duration":9000000000}]}}
`
	report := `{"v":1,"kind":"report","report":{"phases":[{"name":"matrix","took":6000000000},{"name":"init","took":9000000000}]}}` + "\n"
	f, at, err := readResult([]byte(lines + report))
	if err != nil || at.Sub(began) != 15*time.Second || len(f.phases) != 2 || f.phases[0].took != 6*time.Second || f.phases[1].name != "init" {
		t.Errorf("got %+v, init at %v, %v", f.phases, at, err)
	}
	for _, bad := range []string{"", "{}\n", "no json\n", lines, report} {
		if _, _, err := readResult([]byte(bad)); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
	if _, err := readyAt("2026-11-23T05:00:00Z\n"); err == nil {
		t.Error("one node is accepted")
	}
	at, err = readyAt(strings.Repeat("2026-11-23T05:00:00Z\n", 6) + "2026-11-23T05:00:09Z\n")
	if err != nil || at.Sub(began) != 9*time.Second {
		t.Errorf("got %v, %v", at, err)
	}
}
