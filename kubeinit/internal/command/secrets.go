package command

import (
	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

func newSecrets() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "secrets",
		Short: "Manage the encryption of Secrets at rest",
	}
	cmd.AddCommand(newSecretsRotate())
	return cmd
}

func newSecretsRotate() *cobra.Command {
	var o cluster.Options
	cmd := &cobra.Command{
		Use:   "rotate [-f FILE]",
		Short: "Encrypt all Secrets with a new key",
		Long: `Rotate gives the API servers a new key, rewrites every Secret with it, and removes the old key. Each stage starts
when all API servers have loaded the previous one; they reload once a minute. An interrupted rotation resumes when it
is run again. Older etcd snapshots need the old key: keep ` + "/etc/kubernetes/kubeinit/encryption.yaml" + ` with them.`,
		Example: "  kubeinit secrets rotate -f cluster.yaml",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cluster.RotateSecrets(cmd.Context(), console(cmd), o)
		},
	}
	addInventory(cmd, &o.File)
	cmd.Flags().BoolVar(&o.Yes, "yes", false, "do not ask for confirmation")
	cmd.Flags().BoolVar(&o.BreakLock, "break-lock", false, "take the cluster lock even if another run holds it")
	return cmd
}
