package command

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/report"
)

func TestReportFlagsSelectTheRunAndTheFormat(t *testing.T) {
	m, all := hosttest.NewFake("m"), report.Merge()
	for i := range 2 {
		all.Add(report.Run{Cluster: "planet", Began: time.Date(2026, 1, 1+i, 0, 0, 0, 0, time.UTC), Result: report.Done, Changes: 1})
	}
	if err := m.WriteFile(t.Context(), journal.Dir+"/report.json", must(all.Encode()), 0o600); err != nil {
		t.Fatal(err)
	}
	withFake := func(cmd *cobra.Command) cluster.Console {
		c := console(cmd)
		c.Connect = func(*inventory.Inventory) (map[string]host.Host, func() error, error) {
			return map[string]host.Host{"m": m}, func() error { return nil }, nil
		}
		return c
	}
	file := unreachableInventory(t)
	for flag, want := range map[string]string{"--run=1": "run 1 of planet", "--run=last": "run 2 of planet", "--json": `"number": 2`} {
		var out bytes.Buffer
		code := cli.Main(t.Context(), newReportWith(withFake), []string{"-f", file, flag}, cli.Std{In: strings.NewReader(""), Out: &out, Err: &out})
		if code != cli.ExitDone || !strings.Contains(out.String(), want) {
			t.Errorf("%s: exit code %d, want %q in\n%s", flag, code, want, &out)
		}
	}
	for _, number := range []string{"0", "-1", "first", "99999999999999999999"} {
		if _, problem := mustRun(t, cli.ExitUsage, "report", "-f", file, "--run="+number); !strings.Contains(problem, number) {
			t.Errorf("run %s: %s", number, problem)
		}
	}
}
