package journal

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// A rollback deletes some directories recursively. If a file system is mounted below such a directory, the data of that
// file system would be deleted too. So kubeinit first looks for mount points there, and refuses the deletion if it finds any.

// recursiveDelete matches the two forms in which rollback commands delete directories. Group 1 captures the paths of
// "rm -rf [OPTIONS] PATHS", and group 2 captures the path of "find PATH -mindepth 1 -delete".
// The paths are taken from the commands, not from a separate field, so that journals of older releases are covered too.
var recursiveDelete = regexp.MustCompile(`\brm -rf(?: --[a-z-]*)*((?: /[^\s;&|]+)+)|\bfind (/\S+) -mindepth 1 -delete`)

// Deletes returns the paths and shell patterns that the rollback of the transaction deletes recursively.
func (tx *Transaction) Deletes() []string {
	var paths []string
	for _, b := range tx.Before {
		for _, args := range b.Commands {
			for _, m := range recursiveDelete.FindAllStringSubmatch(strings.Join(args, " "), -1) {
				paths = append(paths, strings.Fields(m[1]+m[2])...) // one of the two groups is empty
			}
		}
	}
	return paths
}

// mountEscapes are the characters that /proc/mounts writes in octal (fstab(5)).
var mountEscapes = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// Mounts returns the mount points that deleting the paths would cross, the newest first. The last element of a path
// may be a shell pattern. Mounts resolves the symbolic links in the directory above a pattern. In a path without a
// pattern it also resolves the last element, because kubeadm follows such a link.
func Mounts(ctx context.Context, h host.Host, paths ...string) ([]string, error) {
	if len(paths) == 0 {
		return nil, nil
	}
	table, err := h.ReadFile(ctx, "/proc/mounts")
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list mounts: %w", err)
	}
	// Split a path such as /var/lib/x/* into its directory and its pattern. A path without a pattern stays whole.
	dirs, patterns := slices.Clone(paths), make([]string, len(paths))
	for i, p := range paths {
		if strings.ContainsAny(path.Base(p), "*?[") {
			dirs[i] = path.Dir(p)
			patterns[i] = strings.ReplaceAll(path.Base(p), "[!", "[^") // path.Match negates with ^, and the shell with !
		}
	}
	// /proc/mounts lists paths without symbolic links, so the directories must be resolved before they are compared.
	out, err := h.Run(ctx, host.Command{Args: append([]string{"realpath", "-m", "-z", "--"}, dirs...)})
	if err != nil {
		return nil, fmt.Errorf("list mounts: %w", err)
	}
	dirs = strings.Split(strings.TrimSuffix(out.Stdout, "\x00"), "\x00")
	if len(dirs) != len(paths) {
		return nil, fmt.Errorf("%s: realpath printed %d paths, want %d", h.Name(), len(dirs), len(paths))
	}
	var mounts []string
	for line := range strings.Lines(string(table)) {
		if fields := strings.Split(line, " "); len(fields) > 1 {
			if point := mountEscapes.Replace(fields[1]); crosses(point, dirs, patterns) {
				mounts = append(mounts, point)
			}
		}
	}
	slices.Reverse(mounts)
	return mounts, nil
}

// crosses reports whether a mount point is at or below one of dirs. If patterns[i] is set, only the entries of dirs[i]
// that match the pattern count.
func crosses(point string, dirs, patterns []string) bool {
	for i, dir := range dirs {
		rest, below := strings.CutPrefix(point+"/", dir+"/")
		if !below {
			continue
		}
		if patterns[i] == "" {
			return true
		}
		entry, _, _ := strings.Cut(rest, "/") // empty if the mount point is dir itself
		matches, err := path.Match(patterns[i], entry)
		mayMatch := matches || err != nil // a malformed pattern counts as a match
		if entry != "" && mayMatch {
			return true
		}
	}
	return false
}

// CheckUnmounted returns an error if deleting the paths would cross a mount point. rm's
// --one-file-system is not enough: it enters bind mounts of the same file system.
func CheckUnmounted(ctx context.Context, h host.Host, paths ...string) error {
	mounts, err := Mounts(ctx, h, paths...)
	if err != nil || len(mounts) == 0 {
		return err
	}
	quoted := make([]string, len(mounts))
	for i, m := range mounts {
		quoted[i] = host.Quote(m)
	}
	return cli.Hint(fmt.Errorf("%s: refusing to delete across a mount point: %s", h.Name(), strings.Join(mounts, ", ")),
		fmt.Sprintf("on %s: umount %s   # then repeat the command", h.Name(), strings.Join(quoted, " ")))
}
