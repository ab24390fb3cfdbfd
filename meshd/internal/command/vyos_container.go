package command

import (
	"fmt"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/planetmesh/planetmesh/internal/version"
	"github.com/planetmesh/planetmesh/meshd/internal/vyos"
)

// printContainer is meshd vyos --container.
func (v *vyosCommand) printContainer(cmd *cobra.Command, args []string) error {
	var errs usageErrors
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if f.Name != "container" && f.Name != "vyos-version" {
			errs.add("--%s cannot be used with --container", f.Name)
		}
	})
	if len(args) > 0 {
		errs.add("--container makes the router a gateway; want no NAME of an attachment")
	}
	release, err := vyos.ParseVersion(v.version)
	hasContainers := err == nil && release >= vyos.V14
	if v.version != "" && !hasContainers {
		errs.add("--container needs --vyos-version 1.4 or 1.5; docs/install.md says how to attach an older router")
	}
	if err := errs.usage(); err != nil {
		return err
	}
	fmt.Fprint(cmd.OutOrStdout(), vyos.ContainerCommands(version.Current().Version))
	return nil
}
