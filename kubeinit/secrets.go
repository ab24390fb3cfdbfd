package main

import (
	"context"
	"crypto/rand"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/kubeinit/internal/encryption"
)

func newSecrets() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "secrets",
		Short: "Look after the encryption of Secrets",
	}
	cmd.AddCommand(newSecretsRotate())
	return cmd
}

func newSecretsRotate() *cobra.Command {
	var (
		file      string
		breakLock bool
	)
	cmd := &cobra.Command{
		Use:   "rotate -f FILE",
		Short: "Encrypt all Secrets with a new key",
		Long: `Rotate gives the API servers a new key, has them write every Secret with it, and removes the old one. Each step begins
when all API servers have taken over the one before, which they do once a minute. A rotation that was ended goes on when it is
run again. Snapshots of etcd that are older need the old key: keep ` + "/etc/kubernetes/kubeinit/encryption.yaml" + ` with them.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return opening{file: file, locked: true, breakLock: breakLock}.use(cmd, func(ctx context.Context, s *session) error {
				return encryption.Rotate(ctx, s.inv, s.hosts, rand.Reader, lineTo(cmd))
			})
		},
	}
	addInventory(cmd, &file)
	cmd.Flags().BoolVar(&breakLock, "break-lock", false, "take the cluster's lock from whoever has it")
	return cmd
}
