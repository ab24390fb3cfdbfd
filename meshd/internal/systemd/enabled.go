package systemd

import (
	"io/fs"
	"strings"
)

// RunsDisabled reports whether this process belongs to a unit of the system that no other unit pulls in at boot
// (systemd.unit(5), [Install]). root is the root directory.
func RunsDisabled(root fs.FS, unit string) bool {
	if groups, _ := fs.ReadFile(root, "proc/self/cgroup"); !strings.Contains(string(groups), "/system.slice/"+unit+"\n") {
		return false
	}
	for _, dir := range []string{"etc", "run", "usr/local/lib", "usr/lib", "lib"} {
		if links, _ := fs.Glob(root, dir+"/systemd/system/*.*s/"+unit); len(links) > 0 { // .wants, .requires or .upholds
			return false
		}
	}
	return true
}
