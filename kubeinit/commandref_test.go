package main

import (
	"flag"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
)

var update = flag.Bool("update", false, "rewrite generated pages")

func TestCommandReferenceIsCurrent(t *testing.T) {
	clitest.Reference(t, newRoot(), "../docs/kubeinit-commands.md", *update)
}
