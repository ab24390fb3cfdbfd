package command

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
)

func TestCommandReferenceIsCurrent(t *testing.T) {
	clitest.Reference(t, newRoot(), "../../../docs/reference/meshd-commands.md", golden.Updating())
}

// The fields of each output are checked in internal/ctl, where its type is.
func TestEveryCommandWithJSONIsDocumented(t *testing.T) {
	page := readDoc(t, "reference/control-socket.md")
	var check func(*cobra.Command)
	check = func(cmd *cobra.Command) {
		hasFlag, listed := cmd.Flags().Lookup("json") != nil, strings.Contains(page, "\n| `"+cmd.CommandPath()+"` |")
		if hasFlag != listed && !cmd.Hidden {
			t.Errorf("%s: has --json: %v; listed in docs/reference/control-socket.md: %v", cmd.CommandPath(), hasFlag, listed)
		}
		for _, sub := range cmd.Commands() {
			check(sub)
		}
	}
	check(newRoot())
}

func TestCommandsOfTheGuidesHaveExamples(t *testing.T) {
	clitest.Examples(t, newRoot, "meshd", "../../..")
}

func TestPublishedSchemaIsCurrent(t *testing.T) {
	clitest.Output(t, newRoot(), "schema", "../../../docs/schemas/meshd.json", golden.Updating())
	clitest.Output(t, newRoot(), "schema --organisation", "../../../docs/schemas/organisation.json", golden.Updating())
}
