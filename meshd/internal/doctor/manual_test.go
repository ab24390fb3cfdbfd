package doctor

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
	"github.com/planetmesh/planetmesh/lab/generated"
)

func TestManualHasTheChecks(t *testing.T) {
	const page = "../../../docs/reference/doctor.md"
	for source, tables := range map[string]string{"check.Catalogue": check.Catalogue().Markdown(), "check.Effects": check.Effects()} {
		want, err := generated.Replace(page, source, tables)
		if err != nil {
			t.Fatal(err)
		}
		clitest.Generated(t, page, string(want), golden.Updating())
	}
}
