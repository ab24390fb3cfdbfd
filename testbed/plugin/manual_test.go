package plugin

import (
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
)

func TestExperimentsOfTheManualAreValid(t *testing.T) {
	for _, page := range []string{"experiments.md", "cluster-tutorial.md"} {
		text, err := os.ReadFile("../../docs/testbed/" + page)
		must(t, err)
		found := false
		for _, block := range strings.Split(string(text), "```yaml\n")[1:] {
			if block, _, _ = strings.Cut(block, "```"); !strings.Contains(block, "kind: Experiment") {
				continue
			}
			found = true
			e, _, err := load(writeFile(t, page, block), renaming{})
			must(t, err)
			_, err = e.Check()
			must(t, err)
		}
		if !found {
			t.Errorf("%s has no experiment", page)
		}
	}
}

func TestCommandsOfTheGuidesHaveExamples(t *testing.T) {
	clitest.Examples(t, func() *cobra.Command { return newRoot(nil) }, "planet", "../..")
}

func TestPublishedSchemaIsCurrent(t *testing.T) {
	clitest.Output(t, newRoot(nil), "schema", "../../docs/schemas/experiment.json", golden.Updating())
}
