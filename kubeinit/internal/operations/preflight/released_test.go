package preflight

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
)

func TestReleasedJSONFieldsStay(t *testing.T) {
	clitest.ReleasedJSON(t, "testdata/released-json.txt", checkOutput{})
}
