package command

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
)

func TestCommandReferenceIsCurrent(t *testing.T) {
	clitest.Reference(t, newRoot(), "../../../docs/reference/kubeinit-commands.md", golden.Updating())
}

func TestCommandsOfTheGuidesHaveExamples(t *testing.T) {
	clitest.Examples(t, newRoot, "kubeinit", "../../..")
}

func TestPublishedSchemaIsCurrent(t *testing.T) {
	clitest.Output(t, newRoot(), "schema", "../../../docs/schemas/inventory.json", golden.Updating())
}
