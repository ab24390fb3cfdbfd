package main

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
)

func TestCommandReferenceIsCurrent(t *testing.T) {
	clitest.Reference(t, newRoot(), "../docs/meshd-commands.md", *update)
}
