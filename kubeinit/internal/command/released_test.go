package command

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
)

func TestReleasedCommandsAndFlagsStay(t *testing.T) {
	clitest.Released(t, newRoot(), "testdata/released.txt")
}
