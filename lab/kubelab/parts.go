//go:build linux

package kubelab

import (
	"fmt"
	"io"
	"path/filepath"
)

// WriteImage writes one of [Assets.Images] as an archive in the form that "docker save" writes, for tests that install images on
// the machines.
func (a *Assets) WriteImage(w io.Writer, ref string) error {
	images, err := a.images()
	if err != nil {
		return err
	}
	for _, i := range images {
		if i.ref == ref {
			return i.write(w)
		}
	}
	return fmt.Errorf("no image %q in the laboratory", ref)
}

// WriteProgramImage is [Assets.WriteImage] for an image that runs one static program of this machine.
func WriteProgramImage(w io.Writer, ref, program string) error {
	return image{ref: ref, entry: "/program", files: map[string]string{"/program": program}}.write(w)
}

// RootFile is the path on this machine of a file of the Debian that all machines begin with, whether or not there is one. It is
// not to be changed.
func (a *Assets) RootFile(name string) string { return filepath.Join(a.root, name) }
