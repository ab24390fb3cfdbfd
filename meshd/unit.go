package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/meshunit"
)

func newUnit() *cobra.Command {
	return &cobra.Command{
		Use:   "unit",
		Short: "Print a systemd unit for the gateway",
		Long: `Unit prints a systemd unit that starts this binary at boot and restarts it after a failure. It needs
no configuration file: the gateway's identity is in its state directory.`,
		Example: "  meshd unit > /etc/systemd/system/" + meshunit.Name + " && systemctl enable --now meshd",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			program, err := os.Executable()
			if err == nil {
				program, err = filepath.EvalSymlinks(program)
			}
			if err != nil {
				return err
			}
			if strings.ContainsAny(program, "\n\r") {
				return cli.Hint(fmt.Errorf("a systemd unit cannot contain the path %q", program), "install it as "+meshunit.Program)
			}
			fmt.Fprint(cmd.OutOrStdout(), meshunit.Text(program))
			return nil
		},
	}
}
