package command

import (
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/doctor"
)

func TestReleasedCommandsAndFlagsStay(t *testing.T) {
	clitest.Released(t, newRoot(), "testdata/released.txt")
}

// The other commands print the answers of the control socket, which package ctl checks.
func TestReleasedJSONFieldsStay(t *testing.T) {
	clitest.ReleasedJSON(t, "testdata/released-json.txt",
		bugreportResult{}, signingRequest{}, checkResult{}, addedGrants{}, ctl.Health{}, issuerList{}, identityKey{}, organisations{},
		planetSummary{}, testedFlows{}, versions{}, attachedRouters{}, plainPeers{}, doctor.Report{},
	)
}

// The file has the exit codes of meshd in an empty directory, without a daemon.
func TestReleasedExitCodesStay(t *testing.T) {
	text, err := os.ReadFile("testdata/released-exit-codes.txt")
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(t.TempDir())
	var running sync.WaitGroup // at once, because each waits a second for a daemon
	for line := range strings.Lines(string(text)) {
		running.Go(func() {
			words := strings.Fields(line)
			if code, output := meshd(t, words[2:]...); strconv.Itoa(code) != words[0] {
				t.Errorf("exit code %d, want %s%s", code, line, output)
			}
		})
	}
	running.Wait()
}
