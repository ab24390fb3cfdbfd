package command

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/meshunit"
	"github.com/planetmesh/planetmesh/meshd/internal/systemd"
)

const (
	installUnit = "meshd unit > /etc/systemd/system/" + meshunit.Name + " && " + meshunit.InstallKillSwitch
	enableUnit  = "systemctl enable --now meshd"
)

func newUnit() *cobra.Command {
	var program string
	var killSwitch bool
	cmd := &cobra.Command{
		Use:   "unit",
		Short: "Print a systemd unit for the gateway",
		Long: `Unit prints the systemd unit of the packages, for a meshd that was installed without one. It starts
this binary at boot in a sandbox, restarts it after a failure or a hang, and keeps interface and sockets
across systemctl restart. It needs no configuration file: the gateway's identity is in its state directory.`,
		Example: "  " + installUnit + " && " + enableUnit,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if program == "" {
				if program, err = os.Executable(); err == nil {
					program, err = filepath.EvalSymlinks(program)
				}
			} else if !path.IsAbs(program) {
				err = cli.Usage(fmt.Errorf("--program %q; want an absolute path", program))
			}
			if err != nil {
				return err
			}
			if strings.ContainsAny(program, "\n\r") {
				return cli.Hint(fmt.Errorf("a systemd unit cannot contain the path %q", program), "install it as "+meshunit.Program)
			}
			unit := meshunit.Text(program)
			if killSwitch {
				unit = meshunit.KillSwitchText(program)
			}
			fmt.Fprint(cmd.OutOrStdout(), unit)
			return nil
		},
	}
	cmd.Flags().StringVar(&program, "program", "", "`PATH` of meshd in the unit (default this binary)")
	cmd.Flags().BoolVar(&killSwitch, "killswitch", false, "print "+meshunit.KillSwitchName+", which protects the host at boot")
	return cmd
}

// startCommand returns the command that starts the gateway with these paths on this machine.
func (p *paths) startCommand() string {
	if p.flags() != "" || !usesSystemd(os.DirFS("/")) {
		return "meshd run" + p.flags()
	}
	return systemdCommand(os.DirFS("/"))
}

// usesSystemd reports whether systemd runs (sd_booted(3)), and this user's default paths are those of the system's
// gateway. A gateway in a user's home directory has no unit.
func usesSystemd(root fs.FS) bool {
	_, err := fs.Stat(root, "run/systemd/system")
	return err == nil && defaultLocations() == systemLocations
}

// systemdCommand returns the command that starts the service, and installs its unit first if there is none.
func systemdCommand(root fs.FS) string {
	if systemd.Installed(root, meshunit.Name) {
		return enableUnit
	}
	return installUnit + " && " + enableUnit
}
