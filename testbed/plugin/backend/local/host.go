package local

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// HostDirs returns the directories of this machine that a container with manifest.HostImage can read: those of the
// system, the working directory, those of PATH, and lib beside each bin. No directory is inside another.
func HostDirs() (dirs []string) {
	working, _ := os.Getwd() // "" is left out below
	all := []string{"/bin", "/etc", "/lib", "/lib32", "/lib64", "/nix/store", "/opt", "/sbin", "/usr", working}
	for _, dir := range filepath.SplitList(os.Getenv("PATH")) {
		all = append(all, filepath.Clean(dir))
		if filepath.Base(dir) == "bin" {
			all = append(all, filepath.Join(dir, "../lib"))
		}
	}
	slices.Sort(all) // a directory comes before the directories below it
	for _, dir := range all {
		info, err := os.Stat(dir)
		usable := err == nil && info.IsDir() && filepath.IsAbs(dir) && dir != "/"
		if usable && !Inside(dir, dirs) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// Inside reports whether a clean, absolute path is at or below one of the directories.
func Inside(name string, dirs []string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(name+"/", dir+"/") })
}
