package plugin

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend/cluster"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend/local"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
)

// opener opens a back end. It also returns standard error for use by several goroutines.
type opener func(*cobra.Command) (backend.Backend, io.Writer, error)

// chooseBackend interprets --backend. Without that flag, a user who has a kubeconfig gets the cluster.
// A replay is the exception: another person's containers go only to a cluster that the user names.
// For the local back end, chooseBackend runs the command again in a new process, and returns only in that process.
// So the command must not have read its input or changed anything yet.
func (c *connection) chooseBackend(cmd *cobra.Command, choice string, replay bool) (opener, error) {
	switch {
	case choice != "" && choice != "local" && choice != "cluster":
		return nil, cli.Usage(fmt.Errorf("--backend %q: want local or cluster", choice))
	case choice == "local" && c.options != kubectl.Options{}:
		return nil, cli.Usage(errors.New("--kubeconfig, --context and --namespace are for --backend cluster"))
	case c.namesCluster(choice):
		return c.openCluster, nil
	case choice == "" && !replay && !local.Isolated() && c.hasKubeconfig(cmd): // an isolated process has chosen the local back end already
		return c.openCluster, nil
	}
	return openLocal, local.Isolate(cmd.Context())
}

// namesCluster reports whether the command line asks for a cluster. choice is the value of --backend.
func (c *connection) namesCluster(choice string) bool {
	return choice == "cluster" || c.options != kubectl.Options{}
}

// hasKubeconfig reports whether the user means a cluster. A broken kubeconfig counts, so that it causes an error.
func (c *connection) hasKubeconfig(cmd *cobra.Command) bool {
	env := cli.StdOf(cmd).Getenv
	if env("KUBECONFIG") != "" {
		return true
	}
	if _, err := os.Lstat(filepath.Join(env("HOME"), ".kube", "config")); err == nil {
		return true
	}
	_, err := kubectl.Open(cmd.Context(), c.program, c.options, io.Discard) // the kubectl of k3s has a kubeconfig of its own
	return err == nil
}

func (c *connection) openCluster(cmd *cobra.Command) (backend.Backend, io.Writer, error) {
	client, progress, err := c.open(cmd)
	if err != nil {
		return nil, nil, err
	}
	return cluster.New(client, progress), progress, nil
}

func openLocal(cmd *cobra.Command) (backend.Backend, io.Writer, error) {
	progress := &lockedWriter{w: cmd.ErrOrStderr()}
	fmt.Fprintln(progress, "the pods run on this machine")
	machine, err := local.Open(progress)
	return machine, progress, err
}
