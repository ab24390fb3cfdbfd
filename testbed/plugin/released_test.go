package plugin

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
)

func TestReleasedCommandsAndFlagsStay(t *testing.T) {
	clitest.Released(t, newRoot(nil), "testdata/released.txt")
}

func TestReleasedJSONFieldsStay(t *testing.T) {
	clitest.ReleasedJSON(t, "testdata/released-json.txt", measuredPairs{}, summary{})
}
