// Package plugin has the commands of kubectl-planet.
package plugin

import (
	"context"
	"io"
	"os"
	"sync"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/dataset"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/internal/version"
)

// Main runs the command that the arguments of the process name, and exits.
func Main() {
	ctx, stop := cli.Signals(context.Background())
	defer stop()
	os.Exit(cli.Main(ctx, newRoot(kubectl.InPath{}), os.Args[1:], cli.OS()))
}

func newRoot(program kubectl.Program) *cobra.Command {
	root := &cobra.Command{
		Use:         "kubectl-planet",
		Annotations: map[string]string{cobra.CommandDisplayNameAnnotation: "kubectl planet"},
		Short:       "Run, collect and repeat experiments on an emulated network",
		Long: `Run, collect and repeat experiments on an emulated network between pods.

  kubectl planet run blocks.yaml                     # results and archive in blocks-results/
  kubectl planet run blocks-results/blocks.tar.gz    # repeat it, and compare

Exit codes: 0 success, 1 failure, 2 wrong command line, 3 a run stayed invalid, or the result of rtt or of a replay is outside its tolerance.`,
		Version:           version.String(),
		CompletionOptions: cobra.CompletionOptions{DisableDefaultCmd: true},
	}
	c := &connection{program: program}
	flags := root.PersistentFlags()
	flags.StringVar(&c.options.Kubeconfig, "kubeconfig", "", "the kubeconfig `FILE`, as for kubectl")
	flags.StringVar(&c.options.Context, "context", "", "the kubeconfig's context `NAME`")
	flags.StringVarP(&c.options.Namespace, "namespace", "n", "", "the `NAMESPACE` (default: that of the context)")
	root.AddCommand(newRun(c), newClean(c), newRTT(c), dataset.ImportCommand("kubectl planet"), newImage(), newInstall(c), newUninstall(c))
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

type lockedWriter struct {
	mu sync.Mutex // guards w
	w  io.Writer
}

func (l *lockedWriter) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(b)
}
