package command

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/status"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/report"
)

func TestReleasedCommandsAndFlagsStay(t *testing.T) {
	clitest.Released(t, newRoot(), "testdata/released.txt")
}

func TestReleasedJSONFieldsStay(t *testing.T) {
	clitest.ReleasedJSON(t, "testdata/released-json.txt", bundle.Manifest{}, report.Run{}, status.Cluster{}, invitationList{}, tenantList{})
}
