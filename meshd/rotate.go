package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

func newRotate() *cobra.Command {
	var p paths
	cmd := &cobra.Command{Use: "rotate", Short: "Rotate keys while the mesh runs; for stolen keys use remove or recover"}
	cmd.AddCommand(withConfirmation(&p, &cobra.Command{
		Use: "gateway", Short: "Rotate the identity, link and WireGuard keys of this gateway", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return explain(rotateGateway(cmd, p.client()), &p) },
	}), withConfirmation(&p, &cobra.Command{
		Use: "authority", Short: "Rotate the keys of the root CA and of all issuers; reads the recovery secret", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return recoverMesh(cmd, &p, ctl.RecoverRequest{KeepIssuers: true})
		},
	}))
	return cmd
}

func rotateGateway(cmd *cobra.Command, client *ctl.Client) error {
	ctx, out := cmd.Context(), cmd.OutOrStdout()
	before, err := client.Status(ctx)
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "%s gets new keys, and with them another ID and overlay address. It cannot be undone.\n", before.Self.Gateway)
	fmt.Fprintln(out, "Its traffic pauses for a few round trips, attached routers reconnect, and its unused tickets become invalid.")
	if err := confirm(cmd); err != nil {
		return err
	}
	if _, err := ctl.Rotate.Do(ctx, client, ctl.None{}); err != nil {
		return cli.Hint(err, "retry until it succeeds: an issuer that has seen the new key no longer renews the old one")
	}
	for end := time.Now().Add(30 * time.Second); ctx.Err() == nil && time.Now().Before(end); <-time.After(50 * time.Millisecond) {
		if s, err := client.Status(ctx); err == nil && s.Self.ID != before.Self.ID {
			fmt.Fprintf(out, "it runs as %s at %s\nnext: back up its state directory\n", s.Self.ID, s.Self.Overlay)
			return nil
		}
	}
	return cli.Hint(errors.New("the new keys are stored, but the gateway has not restarted with them"), "see its log; meshd run starts it")
}
