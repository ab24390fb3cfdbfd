// Package plugin has the commands of planet, which is also the plug-in kubectl-planet. The program runs a user's
// distributed program in pods on an emulated wide-area network, and collects the results.
//
// The isolated process is the second instance of this program, in namespaces of its own, that runs the local back end.
package plugin

import (
	"context"
	"io"
	"os"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/emulation/dataset"
	"github.com/planetmesh/planetmesh/internal/version"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend/local"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
)

// Main runs the command that the arguments of the process name, and exits.
func Main() {
	local.Dispatch() // does not return if the local back end has started this process as a helper for a container
	ctx, stop := cli.Signals(context.Background())
	defer stop()
	root := newRoot(kubectl.InPath{})
	if kubectl.PluginName() == "planet" {
		root.Annotations[cobra.CommandDisplayNameAnnotation] = "planet"
		dropKubectl(root)
	}
	os.Exit(cli.Main(ctx, root, os.Args[1:], cli.OS()))
}

// dropKubectl rewrites the help texts for the program name planet.
func dropKubectl(cmd *cobra.Command) {
	cmd.Long = strings.ReplaceAll(cmd.Long, "kubectl planet", "planet")
	cmd.Example = strings.ReplaceAll(cmd.Example, "kubectl planet", "planet")
	for _, child := range cmd.Commands() {
		dropKubectl(child)
	}
}

func newRoot(program kubectl.Program) *cobra.Command {
	root := &cobra.Command{
		Use:         "kubectl-planet",
		Annotations: map[string]string{cobra.CommandDisplayNameAnnotation: "kubectl planet"},
		Short:       "Run, collect and repeat experiments on an emulated network",
		Long: `Run, collect and repeat experiments on an emulated network between pods.

  kubectl planet new blocks -- ./node                # write blocks.yaml for your own command
  kubectl planet run blocks.yaml                     # results and archive in blocks-results/
  kubectl planet run blocks-results/blocks.tar.gz    # repeat it, and compare
  kubectl planet up blocks.yaml                      # leave its pods running, for exec, logs, forward and capture

Exit codes: 0 success, 1 failure, 2 wrong command line, 3 a run stayed invalid,
rtt is outside its tolerance, or a comparison is not equivalent.`,
		Version:           version.String(),
		CompletionOptions: cobra.CompletionOptions{DisableDefaultCmd: true},
	}
	c := &connection{program: program}
	flags := root.PersistentFlags()
	flags.StringVar(&c.options.Kubeconfig, "kubeconfig", "", "the kubeconfig `FILE`, as for kubectl")
	flags.StringVar(&c.options.Context, "context", "", "the kubeconfig's context `NAME`")
	flags.StringVarP(&c.options.Namespace, "namespace", "n", "", "the `NAMESPACE` (default: that of the context)")
	root.AddCommand(newNew(), newRun(c), newClean(c), newRTT(c), dataset.ImportCommand(kubectl.PluginName()), newImage(), newInstall(c), newUninstall(c))
	root.AddCommand(newUp(c), newExec(), newLogs(), newForward(), newCapture(), newEvent(), newDown(), newSchema())
	return root
}

// connection holds the flags that choose cluster and namespace.
type connection struct {
	program kubectl.Program
	options kubectl.Options
}

// open returns a client, and standard error for use by several goroutines.
func (c *connection) open(cmd *cobra.Command) (*kubectl.Client, io.Writer, error) {
	progress := &lockedWriter{w: cmd.ErrOrStderr()}
	client, err := kubectl.Open(cmd.Context(), c.program, c.options, progress)
	return client, progress, err
}

// lockedWriter makes a writer safe for use by several goroutines.
type lockedWriter struct {
	mu sync.Mutex // guards w
	w  io.Writer
}

func (l *lockedWriter) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(b)
}
