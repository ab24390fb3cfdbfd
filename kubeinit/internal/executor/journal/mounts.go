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

// recursiveDelete matches the two forms in which rollback commands delete directories, and
// captures the paths. The commands are the declaration, so that those that older releases stored
// are covered too.
var recursiveDelete = regexp.MustCompile(`\brm -rf(?: --[a-z-]*)*((?: /[^\s;&|]+)+)|\bfind (/\S+) -mindepth 1 -delete`)

// Deletes returns the paths and shell patterns that the rollback of the transaction deletes recursively.
func (tx *Transaction) Deletes() []string {
	var paths []string
	for _, b := range tx.Before {
		for _, args := range b.Commands {
			for _, m := range recursiveDelete.FindAllStringSubmatch(strings.Join(args, " "), -1) {
				paths = append(paths, strings.Fields(m[1]+m[2])...)
			}
		}
	}
	return paths
}

// mountEscapes are the characters that /proc/mounts writes in octal (fstab(5)).
var mountEscapes = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// Mounts returns the mount points that deleting the paths would cross, the newest first. The
// last element of a path may be a shell pattern. Symbolic links above it are resolved, and so is
// a path without a pattern, because kubeadm follows it.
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
	dirs, patterns := slices.Clone(paths), make([]string, len(paths))
	for i, p := range paths {
		if strings.ContainsAny(path.Base(p), "*?[") {
			dirs[i], patterns[i] = path.Dir(p), strings.ReplaceAll(path.Base(p), "[!", "[^")
		}
	}
	out, err := h.Run(ctx, host.Command{Args: append([]string{"realpath", "-m", "-z", "--"}, dirs...)})
	if err != nil {
		return nil, fmt.Errorf("list mounts: %w", err)
	}
	if dirs = strings.Split(strings.TrimSuffix(out.Stdout, "\x00"), "\x00"); len(dirs) != len(paths) {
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

// crosses reports whether a mount point is at or below one of the directories or, where that has
// a pattern, one of its matching entries.
func crosses(point string, dirs, patterns []string) bool {
	for i, dir := range dirs {
		rest, below := strings.CutPrefix(point+"/", dir+"/")
		entry, _, _ := strings.Cut(rest, "/")
		if matches, err := path.Match(patterns[i], entry); below && (patterns[i] == "" || entry != "" && (matches || err != nil)) {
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
