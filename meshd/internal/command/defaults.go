package command

import (
	"cmp"
	"os"
	"path/filepath"
	"runtime"
	"slices"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

// locations are the paths that apply without --config, --state and --run.
type locations struct{ config, state, run string }

var systemLocations = locations{conf.DefaultFile, conf.DefaultState, ctl.DefaultDir}

// defaultLocations returns the default paths for this user on this host.
func defaultLocations() locations {
	exists := func(path string) bool { _, err := os.Lstat(path); return err == nil }
	return chooseLocations(runtime.GOOS, os.Geteuid(), os.Getenv, exists)
}

// chooseLocations returns the system's paths for root on Linux, and paths in the user's home otherwise.
// A Linux user without a gateway of their own also gets the system's paths, if the system has a gateway. Such a user is
// the service account of that gateway, or has forgotten sudo.
func chooseLocations(goos string, uid int, getenv func(string) string, exists func(string) bool) locations {
	// below returns the directory of meshd under the path in an environment variable, or "" if that path is not absolute.
	below := func(variable string, elem ...string) string {
		if dir := getenv(variable); filepath.IsAbs(dir) {
			return filepath.Join(dir, filepath.Join(elem...), "meshd")
		}
		return ""
	}
	var config, state string
	switch goos {
	case "windows":
		state = below("LocalAppData") // not the roaming profile, which would copy the keys to other machines
	case "darwin":
		state = below("HOME", "Library", "Application Support")
	default: // XDG Base Directory Specification
		config = cmp.Or(below("XDG_CONFIG_HOME"), below("HOME", ".config"))
		state = cmp.Or(below("XDG_STATE_HOME"), below("HOME", ".local", "state"))
	}
	own := locations{filepath.Join(cmp.Or(config, state), "meshd.yaml"), state, filepath.Join(state, "run")}
	inUse := func(l locations) bool { return slices.ContainsFunc([]string{l.config, l.state, l.run}, exists) }
	switch {
	case state == "": // the environment names no home directory
		return systemLocations
	case goos != "linux":
		return own
	case uid == 0:
		return systemLocations
	case !inUse(own) && inUse(systemLocations):
		return systemLocations
	}
	return own
}
