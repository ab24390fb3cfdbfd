package systemd

import (
	"io/fs"
	"slices"
	"strings"
)

// unitRoots contain the directories systemd/system (systemd.unit(5)).
var unitRoots = []string{"etc", "run", "usr/local/lib", "usr/lib", "lib"}

// RunsAs reports whether this process runs in the given system unit. root is the root directory.
func RunsAs(root fs.FS, unit string) bool {
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // missing on other systems
	return strings.Contains(string(groups), "/system.slice/"+unit+"\n")
}

// Installed reports whether the given system unit has a unit file. root is the root directory.
func Installed(root fs.FS, unit string) bool {
	return slices.ContainsFunc(unitRoots, func(dir string) bool {
		_, err := fs.Stat(root, dir+"/systemd/system/"+unit)
		return err == nil
	})
}

// RunsDisabled reports whether this process runs in the given system unit, and no other unit pulls that unit in at boot
// (systemd.unit(5), [Install]). root is the root directory.
func RunsDisabled(root fs.FS, unit string) bool {
	if !RunsAs(root, unit) {
		return false
	}
	for _, dir := range unitRoots {
		if links, _ := fs.Glob(root, dir+"/systemd/system/*.*s/"+unit); len(links) > 0 { // .wants, .requires or .upholds
			return false
		}
	}
	return true
}
