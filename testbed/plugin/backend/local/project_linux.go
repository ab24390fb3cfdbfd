package local

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/container"
	"github.com/planetmesh/planetmesh/testbed/plugin/hostview"
	"github.com/planetmesh/planetmesh/testbed/plugin/image"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// A container with manifest.ProjectImage runs the user's project with the programs of this machine. Its file system has
// two parts, which a manifest.Copy describes. The first part is a writable copy of the project's files (Copy.Files).
// The second part is the view (Copy.View): read-only mounts of the directories that the programs need, and the symbolic
// links that lead to those directories. Copy.Dir is the path of the project on its author's machine.

// addProject makes the image manifest.ProjectImage from a copy of the project. The image has little more than the
// symbolic links of c.View, and its containers get the other files as mounts.
// All runs of a command have the same copy, so only the first call does anything.
func (s *images) addProject(c *manifest.Copy) error {
	if _, exists := s.unpacked[manifest.ProjectImage]; exists || c == nil {
		return nil
	}
	root, dir := s.dir+"/project", projectDir(c)
	err := errors.Join(makeDir(root, "/tmp"), makeDir(root, "/var/tmp"))
	// The copy is mounted over dir, and would hide a link there. Such a link therefore goes into the copy itself.
	for name, target := range c.View.Links {
		if hostview.Inside(name, dir) {
			err = errors.Join(err, makeLink(c.Files, strings.TrimPrefix(name, dir), target))
		} else {
			err = errors.Join(err, makeLink(root, name, target))
		}
	}
	_ = makeDir(root, cli.Std{Env: c.Env}.Getenv("HOME")) // an error is harmless if a link or a mount provides the directory
	for _, name := range c.View.Mounts {
		s.projectView = append(s.projectView, container.Mount{Source: name, Target: name, ReadOnly: true})
	}
	s.projectView = append(s.projectView, withoutNameServer()...)
	s.projectDir = dir
	env := hostview.Relocate(c.Env, c.Dir, dir)
	s.unpacked[manifest.ProjectImage] = image.Unpacked{Dir: root, Config: v1.Config{WorkingDir: dir, Env: env, User: container.Caller()}}
	return err
}

// projectDir returns the path at which containers see the project. That is the author's path if possible, because the
// scripts of a virtual environment contain that path. If the project cannot be mounted there, it is manifest.ProjectDir.
func projectDir(c *manifest.Copy) string {
	overlaps := func(dir string) bool { return hostview.Inside(c.Dir, dir) || hostview.Inside(dir, c.Dir) }
	reserved := []string{"/proc", "/dev", "/sys", "/etc", libraryDir, sidecar.InfoDir, sidecar.OutputDir, sidecar.RunDir}
	// The mount point cannot be created inside a read-only mount of the view, or below one of the view's links.
	info, err := os.Lstat(c.Dir)
	isDirectory := err == nil && info.IsDir()
	noMountPoint := c.View.Has(c.Dir) && !isDirectory
	for link := range c.View.Links {
		noMountPoint = noMountPoint || hostview.Inside(c.Dir, link)
	}
	if noMountPoint || c.Dir == "/usr" || slices.ContainsFunc(reserved, overlaps) {
		return manifest.ProjectDir
	}
	return c.Dir
}

// makeDir creates a directory in the file system of a container, which is at root.
// It follows no symbolic link that leads out of root, to the host.
func makeDir(root, name string) error {
	return inRoot(root, func(r *os.Root) error { return r.MkdirAll("."+name, 0o755) })
}

func makeLink(root, name, target string) error {
	return errors.Join(makeDir(root, filepath.Dir(name)), inRoot(root, func(r *os.Root) error { return r.Symlink(target, "."+name) }))
}

// inRoot creates a directory if necessary, and calls f with that directory as an os.Root.
func inRoot(dir string, f func(*os.Root) error) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	return f(root)
}

// projectCopy is the directory for the pod's own copy of the project, which its containers share over all restarts.
func (p *pod) projectCopy() string { return p.dir + "/project" }

// mountProject gives the pod a writable copy of the project, if one of its containers has manifest.ProjectImage.
func (p *pod) mountProject(c *manifest.Copy) error {
	if !slices.ContainsFunc(p.containers, func(c *podContainer) bool { return c.Image == manifest.ProjectImage }) {
		return nil
	}
	return container.MountCopy(c.Files, p.projectCopy())
}
