package command

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"

	"github.com/planetmesh/planetmesh/internal/system/meshunit"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/systemd"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// checkHostUpgrade returns an error for each kind of traffic that a running gateway of release 0.6.0 forwards, and that this
// release would stop on this host with the configuration c.
func checkHostUpgrade(s ctl.Status, c *conf.Config) error {
	if s.Self.Interface == "" || c.Device != core.DeviceTUN {
		return nil
	}
	var errs []error
	if err := core.CheckFirewall(s.Self.Interface); errors.Is(err, errors.ErrUnsupported) {
		errs = append(errs, fmt.Errorf("this release does not start here: %w; %s", err, nftablesHint))
	}
	if c.KeepHost {
		errs = append(errs, errors.New(`"keepHost" now concerns only sysctls, so the ACL, the source filter and the rule for uplinks `+
			`will apply here; check that they allow the traffic of this site (docs/upgrading.md), and then restart meshd yourself`))
	}
	unlisted, err := core.UnlistedDestinations(s.Status, attachedInterfaces(s), c.Unencrypted)
	if err != nil {
		errs = append(errs, fmt.Errorf("cannot tell which packets this release would drop: %w", err))
	}
	if len(unlisted) > 0 {
		errs = append(errs, fmt.Errorf("packets for %s leave through an uplink unencrypted, and this release drops them; "+
			"if no such packet should leave, restart meshd yourself; otherwise write this line into meshd.yaml: unencrypted: [%s]",
			joinPrefixes(unlisted), joinPrefixes(append(unlisted, c.Unencrypted...))))
	}
	return errors.Join(errs...)
}

// protectNextBoot stores the protection of a running gateway of release 0.6.0, whose state directory is dir. The host may
// boot before this release has run, especially if the check fails. c is the next configuration, or nil if it has errors.
func protectNextBoot(dir string, s ctl.Status, c *conf.Config) error {
	if s.Self.Interface == "" {
		return nil
	}
	unencrypted := cmp.Or(c, conf.Default()).Unencrypted
	return core.StoreProtection(core.OpenDir(dir), s.Status, attachedInterfaces(s), unencrypted)
}

func attachedInterfaces(s ctl.Status) (names []string) {
	for _, a := range s.Attachments {
		names = append(names, a.Interface)
	}
	return names
}

// bootWarnings says if a gateway that systemd starts lacks the unit that protects the boot.
func bootWarnings(root fs.FS, c *conf.Config) []string {
	if c.Device != core.DeviceTUN || !systemd.Installed(root, meshunit.Name) || systemd.Installed(root, meshunit.KillSwitchName) {
		return nil
	}
	return []string{"every gateway now needs " + meshunit.KillSwitchName + "; after the restart, run: " + meshunit.InstallKillSwitch}
}
