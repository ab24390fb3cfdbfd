// Package command is the command line of kubeinit: flags, prompts and output. Each command is in the file of its name.
// Most commands only fill in the options of an operation of package cluster, and run the operation with the Console
// that the function console returns.
package command

import (
	"context"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/internal/version"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
)

// Main runs the command that the arguments of the process name, and exits.
func Main() {
	ctx, stop := cli.Signals(context.Background())
	defer stop()
	os.Exit(run(ctx, os.Args[1:], os.Environ(), os.Stdin, os.Stdout, os.Stderr))
}

// run runs the program with the given arguments, environment and streams, and returns the exit code.
func run(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return cli.Main(ctx, newRoot(), args, cli.Std{In: stdin, Out: stdout, Err: stderr, Env: env})
}

// readWait reads the variable KUBEINIT_WAIT, which sets the minimum timeout of the command's waits for Kubernetes.
func readWait(cmd *cobra.Command, _ []string) error {
	text := cli.StdOf(cmd).Getenv("KUBEINIT_WAIT")
	if text == "" {
		return nil
	}
	timeout, err := textfmt.ParseDuration(text)
	if err != nil || timeout <= 0 {
		return fmt.Errorf("KUBEINIT_WAIT=%s: want a positive duration, such as 20m", text)
	}
	cmd.SetContext(kube.WithMinTimeout(cmd.Context(), timeout))
	return nil
}

func newRoot() *cobra.Command {
	root := &cobra.Command{
		Use:   "kubeinit",
		Short: "Install one Kubernetes cluster across the sites of a mesh",
		Long: `Kubeinit installs a highly available Kubernetes cluster with kubeadm, over SSH, from one inventory file. It is
idempotent: each run changes only what differs from the inventory.

A first cluster:

  kubeinit init ADDRESS...
  kubeinit apply
  kubeinit kubeconfig --out ~/.kube/config

In bash, the Tab key completes commands and flags after: source <(kubeinit completion bash)
Other shells: kubeinit completion --help.

Exit codes: 0 success, 1 failure, 2 wrong command line, 3 checks found errors.`,
		Version:           version.String(),
		PersistentPreRunE: readWait,
	}
	group := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
		for _, cmd := range commands {
			cmd.GroupID = title
			root.AddCommand(cmd)
		}
	}
	group("Install", newInit(), newSchema(), newCheck(), newPlan(), newApply(), newBundle())
	group("Access and inspect", newKubeconfig(), newTenant(), newStatus(), newReport())
	group("Maintain", newUpgrade(), newBackup(), newRestore(), newCerts(), newEtcd(), newSecrets(), newReset())
	group("Lend servers", newInvite(), newNode())
	agent := newAgent()
	agent.AddCommand(newAgentBackup())
	root.AddCommand(agent, &cobra.Command{
		Use: "version", Short: "Show the version of this program", Args: cobra.NoArgs,
		Run: func(cmd *cobra.Command, _ []string) {
			fmt.Fprintln(cmd.OutOrStdout(), root.Name(), "version", root.Version)
		},
	})
	return root
}
