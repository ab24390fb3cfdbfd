//go:build linux

package kubelab

import (
	"context"
	"errors"
	"os"
	"path/filepath"
)

// Disk makes the image of a disk with the Debian that the laboratory's machines begin with. It is for a machine that has a kernel of
// its own, such as one in QEMU: no unit is masked there, and systemd does what it does on hardware. prepare adds to the files in
// root. No laboratory may run meanwhile.
func Disk(ctx context.Context, image string, logf func(format string, args ...any), prepare func(root string) error) (err error) {
	dir, err := cacheFolder()
	if err != nil {
		return err
	}
	l, err := takeLock(dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.release()) }()
	c := cache{dir: dir, logf: logf}
	common, err := c.root(ctx)
	if err != nil {
		return err
	}
	return c.makeDisk(ctx, image, []string{common}, prepare)
}

// makeDisk copies layers into one directory, the lowest layer first, lets prepare add to the directory, and makes an image.
func (c cache) makeDisk(ctx context.Context, image string, layers []string, prepare func(root string) error) (err error) {
	stage, err := os.MkdirTemp(c.dir, "disk")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(stage)) }()
	root := filepath.Join(stage, "root")
	for _, layer := range layers {
		if _, err := c.run(ctx, "", nil, "cp", "-a", "--remove-destination", "--no-target-directory", layer, root); err != nil {
			return err
		}
	}
	for _, unit := range masked {
		if err := os.Remove(filepath.Join(root, "etc/systemd/system", unit)); err != nil {
			return err
		}
	}
	if err := prepare(root); err != nil {
		return err
	}
	_, err = c.run(ctx, "", nil, "mke2fs", "-q", "-t", "ext4", "-d", root, image, diskSize)
	return err
}

// diskSize is that of the image. What is not written takes no space.
const diskSize = "8G"
