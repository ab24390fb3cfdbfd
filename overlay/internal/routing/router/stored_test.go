package router

import (
	"encoding/json"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/testsupport/meshdstate"
)

// No command shows these files, so the test encodes again what it has read, and compares that with the release's JSON.
func TestStoredHostFilesOfEveryReleaseOpenWhole(t *testing.T) {
	meshdstate.Each(t, meshdstate.Router, func(t *testing.T, g meshdstate.Gateway, dir string) {
		state := filepath.Join(dir, meshdstate.StateDir)
		killSwitch, err := readKillSwitch(state)
		if err != nil {
			t.Fatal(err)
		}
		stored, err := readProtection(state)
		if err != nil {
			t.Fatal(err)
		}
		read := map[string]any{protectionFile: stored, lastRunFile: readLastRun(state), killSwitchFile: killSwitch}
		for _, name := range g.StateFiles(meshdstate.Router) {
			again, err := json.Marshal(read[name])
			if err != nil {
				t.Fatal(err)
			}
			var then, now map[string]any
			if json.Unmarshal(g.Files[meshdstate.StateDir+"/"+name], &then) != nil || json.Unmarshal(again, &now) != nil {
				t.Fatalf("%s is no JSON object", name)
			}
			delete(then, "keep_host") // said whether the run had an nftables table, which every run has now
			for field, want := range then {
				if diff := cmp.Diff(want, now[field]); diff != "" {
					t.Errorf("%s: %s (-stored +read):\n%s", name, field, diff)
				}
			}
		}
	})
}
