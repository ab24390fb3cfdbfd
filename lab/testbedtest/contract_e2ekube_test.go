//go:build e2ekube

package testbedtest

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/planetmesh/planetmesh/testbed/plugin/backend/backendtest"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend/cluster"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
)

func TestClusterMeetsTheContractOfBackEnds(t *testing.T) {
	client, err := kubectl.Open(t.Context(), kubectl.InPath{}, kubectl.Options{Namespace: newNamespace(t).name}, os.Stderr)
	if err != nil {
		t.Fatal(err)
	}
	backendtest.Contract(t, cluster.New(client, os.Stderr))
}

func TestArchivesReplayOnTheOtherBackEnd(t *testing.T) {
	type summary struct {
		Archive string
		Replay  struct {
			DeviationPercent float64
			SamePlacement    bool
		}
	}
	runOn := func(backend string, args ...string) (s summary) {
		command := []string{"kubectl-planet", "run", backend, "--json", "--out", filepath.Join(t.TempDir(), "results")}
		if err := json.Unmarshal([]byte(run(t, "", append(command, args...)...)), &s); err != nil {
			t.Fatal(err)
		}
		return s
	}
	const local = "--backend=local"
	previous := runOn(local, "../../examples/experiments/blocks.yaml", "--runs=3", "--set=nodes=4")
	for _, backend := range []string{"--namespace=" + newNamespace(t).name, local} {
		previous = runOn(backend, previous.Archive, "--tolerance=20") // for all statistics, with their margins
		if previous.Replay.DeviationPercent > 5 {
			t.Errorf("%s: the means differ by more than 5 %%", backend)
		}
		if !previous.Replay.SamePlacement {
			t.Errorf("%s: the pods had other locations", backend)
		}
		t.Logf("%s: the replay is within %.1f %%", backend, previous.Replay.DeviationPercent)
	}
}
