package command

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

// newNode returns the owner's commands for a lent node. They act on the local machine, and take the cluster's settings from
// the invitation or from the cluster, because the owner has no inventory.
func newNode() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "node",
		Short: "Lend this server to a cluster, as its owner",
		Long:  "These commands run as root on the server itself. They need no inventory, and give the cluster's operator no SSH access.",
	}
	cmd.AddCommand(newNodeJoin(), newNodeLimit(), newNodeUpgrade(), newNodeLeave())
	return cmd
}

func newNodeJoin() *cobra.Command {
	var (
		o              cluster.LentServer
		keepContainerd bool
	)
	cmd := &cobra.Command{
		Use:   "join INVITATION|- --cpu CPUS --memory SIZE",
		Short: "Make this server a node of the cluster that invited it",
		Long: `Join checks this server, shows every change, asks for confirmation, and installs a kubelet whose pods together
stay within the limits. INVITATION is the file from the cluster's operator; - reads it from standard input, and then
needs --yes or --dry-run. Repeat the command to resume an interrupted run.

The cluster's administrators can run privileged pods, and so become root on this server.`,
		Example: "  sudo kubeinit node join lab7.invitation --cpu 4 --memory 8Gi",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			invitation, err := readInvitation(cmd, args[0])
			if err != nil {
				return err
			}
			return o.Join(cmd.Context(), console(cmd), invitation, keepContainerd)
		},
	}
	addNodeFlags(cmd, &o)
	addLimitFlags(cmd, &o)
	addInstallFlags(cmd, &o)
	cmd.Flags().BoolVar(&keepContainerd, "keep-containerd", false, "do not replace the configuration of this server's containerd")
	return cmd
}

// readInvitation reads and decodes an invitation file. The name "-" means standard input.
func readInvitation(cmd *cobra.Command, file string) (*lent.Invitation, error) {
	const want = "a file written by kubeinit invite create"
	var (
		text []byte
		err  error
	)
	if file == "-" {
		file = "standard input"
		if text, err = plaintext.Read(cmd.InOrStdin(), lent.MaxInvitation); err != nil {
			err = cli.Hint(fmt.Errorf("%s: %w", file, err), "use "+want+", unchanged")
		}
	} else {
		text, err = cluster.ReadText(file, lent.MaxInvitation, want)
	}
	if err != nil {
		return nil, err
	}
	invitation, err := lent.DecodeInvitation(text)
	if err != nil {
		return nil, cli.Hint(fmt.Errorf("%s is not an invitation: %w", file, err), "use "+want+", unchanged")
	}
	return invitation, nil
}

func newNodeLimit() *cobra.Command {
	var o cluster.LentServer
	cmd := &cobra.Command{
		Use:   "limit [--cpu CPUS] [--memory SIZE]",
		Short: "Show or change the CPU and memory that this server lends",
		Long: `Limit changes the limits and restarts the kubelet. Pods that no longer fit are stopped. Without flags it checks
that the limits are in effect, and prints them.`,
		Example: "  kubeinit node limit --cpu 2 --memory 4Gi",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return o.Limit(cmd.Context(), console(cmd))
		},
	}
	addNodeFlags(cmd, &o)
	addLimitFlags(cmd, &o)
	return cmd
}

func newNodeUpgrade() *cobra.Command {
	var server string
	var o cluster.LentServer
	cmd := &cobra.Command{
		Use:   "upgrade [--dry-run] [--yes]",
		Short: "Bring this server to the cluster's version and configuration",
		Long: `Upgrade reads the cluster's current configuration, shows what differs on this server and asks. For a new version
of Kubernetes it first deletes the node's pods and replaces the kubelet. It also installs this kubeinit and the
programs beside it, adds the routes to new sites, and repairs what was changed by hand.`,
		Example: "  kubeinit node upgrade --dry-run",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return o.Upgrade(cmd.Context(), console(cmd), server)
		},
	}
	cmd.Flags().StringVar(&server, "server", "", "the new node `ADDRESS` of a control plane, after all control planes have moved")
	addNodeFlags(cmd, &o)
	addInstallFlags(cmd, &o)
	return cmd
}

func newNodeLeave() *cobra.Command {
	var (
		o       cluster.LentServer
		offline bool
	)
	cmd := &cobra.Command{
		Use:   "leave [--offline] [--yes]",
		Short: "Remove this server from its cluster, and roll back all changes",
		Long: `Leave stops the node's pods, removes the node from the cluster and the mesh, and restores this server from its
journal. It needs no action by the operator. Repeat the command to resume an interrupted run.`,
		Example: "  kubeinit node leave --dry-run",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return o.Leave(cmd.Context(), console(cmd), offline)
		},
	}
	addNodeFlags(cmd, &o)
	cmd.Flags().BoolVar(&offline, "offline", false, "do not contact the cluster: it is unreachable or gone, or has revoked this node")
	return cmd
}

// addNodeFlags adds the flags that all node commands have.
func addNodeFlags(cmd *cobra.Command, o *cluster.LentServer) {
	cmd.Flags().BoolVar(&o.Yes, "yes", false, "do not ask for confirmation")
	cmd.Flags().BoolVar(&o.DryRun, "dry-run", false, "show what would be changed, and change nothing")
	cmd.Flags().BoolVar(&o.BreakLock, "break-lock", false, "take this server's lock even if another run holds it")
}

func addLimitFlags(cmd *cobra.Command, o *cluster.LentServer) {
	cmd.Flags().StringVar(&o.CPU, "cpu", "", "`CPUS` that all pods together may use, such as 2 or 500m")
	cmd.Flags().StringVar(&o.Memory, "memory", "", "`SIZE` of the memory that all pods together may use, such as 4Gi")
}

// addInstallFlags adds the flags of the node commands that install software: join and upgrade.
func addInstallFlags(cmd *cobra.Command, o *cluster.LentServer) {
	cmd.Flags().StringVar(&o.Bundle, "bundle", "", "the cluster's bundle `FILE`, if it is installed from one")
	cmd.Flags().StringSliceVar(&o.Ignore, "ignore", nil, "treat the preflight error `FINDING-ID` as a warning; may be repeated")
}
