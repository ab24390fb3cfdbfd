//go:build linux

// Command tutorials is make e2e-tutorials. It reads the commands from the pages of the four tutorials, and runs them
// in sequence on laboratory machines, with the files of make dist.
//
// page.go describes how a page marks commands, their output and files. cluster.go lists what the laboratory has to do
// differently from the pages.
//
// With -migrate it is make e2e-migrate, and follows the two migration guides instead.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"path/filepath"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
)

// The pages, relative to the root of the repository.
const (
	meshPage       = "docs/tutorial.md"
	kubernetesPage = "docs/kubernetes/tutorial.md"
	migratePage    = "docs/migrate-from-openvpn.md"
	tunnelsPage    = "docs/migrate-tunnels.md"
	testbedPage    = "docs/testbed/cluster-tutorial.md"
	localPage      = "docs/testbed/tutorial.md"
)

var (
	dist    = flag.String("dist", "dist", "`DIR` with the files of make dist")
	only    = flag.String("only", "", "run only the `PART` local, mesh, cluster or first-year, which is cluster without the tutorial of the test bed. With -migrate: tunnels or server")
	migrate = flag.String("migrate", "", "follow only the guide to migration, with this `PROGRAM` as meshd")
	inspect = flag.String("inspect", "", "shell `COMMAND` for the cluster's workstation after a failed step; if it succeeds, the run goes on")
	collect = flag.String("collect", "", "`DIR` for the logs of the cluster's machines after a failure")
)

func main() { harness.Main("e2e-tutorials", run) }

func run(ctx context.Context, out io.Writer) error {
	if *migrate != "" {
		return followMigrations(ctx, out, *migrate, *only)
	}
	if *only != "" && *only != "local" && *only != "mesh" && *only != "cluster" && *only != "first-year" {
		return fmt.Errorf("-only %s: want local, mesh, cluster or first-year", *only)
	}
	packages, err := filepath.Abs(*dist)
	if err != nil {
		return err
	}
	r := &reader{out: out}
	wanted := func(part string) bool { return *only == "" || *only == part }
	if wanted("local") {
		err = followLocal(ctx, r, packages)
	}
	if wanted("mesh") && err == nil {
		err = followMesh(ctx, r, packages)
	}
	if (wanted("cluster") || wanted("first-year")) && err == nil {
		err = followCluster(ctx, r, packages)
	}
	if err := errors.Join(append(r.mismatches, err)...); err != nil {
		return err
	}
	return harness.Conclude(out, fmt.Sprintf("e2e-tutorials: pages %d, commands %d,", r.pages, r.commands), nil) // a part with leftovers has failed
}
