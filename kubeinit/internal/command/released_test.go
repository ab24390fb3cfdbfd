package command

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/report"
	"github.com/planetmesh/planetmesh/kubeinit/internal/status"
)

func TestReleasedCommandsAndFlagsStay(t *testing.T) {
	clitest.Released(t, newRoot(), "testdata/released.txt")
}

func TestReleasedJSONFieldsStay(t *testing.T) {
	clitest.ReleasedJSON(t, "testdata/released-json.txt", bundle.Manifest{}, report.Run{}, status.Cluster{}, invitationList{}, tenantList{})
}
