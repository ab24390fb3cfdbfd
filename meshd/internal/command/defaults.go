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

// defaultLocations returns those of this user on this host.
func defaultLocations() locations {
	exists := func(path string) bool { _, err := os.Lstat(path); return err == nil }
	return chooseLocations(runtime.GOOS, os.Geteuid(), os.Getenv, exists)
}

// chooseLocations returns the system's paths for root on Linux, and else paths in the user's home. A user without a
// gateway of their own means the system's gateway if there is one: as its service account, or without sudo by mistake.
func chooseLocations(goos string, uid int, getenv func(string) string, exists func(string) bool) locations {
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
	has := func(l locations) bool { return slices.ContainsFunc([]string{l.config, l.state, l.run}, exists) }
	if state == "" || goos == "linux" && (uid == 0 || !has(own) && has(systemLocations)) {
		return systemLocations
	}
	return own
}
