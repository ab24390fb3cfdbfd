package results

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/registry"
)

// ImageFile returns the name of an image of spec.images in a directory and in its archive.
func ImageFile(name string) string { return "image-" + name + ".tar" }

// WriteImage writes the ImageFile of the image with a name in spec.images.
// It returns an error if a run that counts has used an image of that name with another digest.
func (d *Directory) WriteImage(name, digest string, write func(io.Writer) error) error {
	for _, r := range d.Records {
		for _, p := range r.Pods {
			for _, c := range p.Containers {
				if had, used := registry.DigestOf(c.Image, name); used && had != digest {
					return cli.Hint(fmt.Errorf("run %s had the image %s with the digest %s, not %s", r.Name(), name, had, digest),
						"name that build with --image "+name+"=PATH, or another directory with --out")
				}
			}
		}
	}
	return d.replace(ImageFile(name), write)
}

// ReadImage passes an image of an archive to read. The error is fs.ErrNotExist if the archive does not include it.
func ReadImage(archive, name string, read func(io.Reader) error) error {
	return ReadFile(archive, ImageFile(name), read)
}

// ReadFile passes a file below the top directory of an archive to read. The error is fs.ErrNotExist if there is no such file.
func ReadFile(archive, name string, read func(io.Reader) error) error {
	f, err := os.Open(archive)
	if err != nil {
		return err
	}
	defer f.Close()
	decompressor, err := gzip.NewReader(f)
	if err != nil {
		return err
	}
	for r := tar.NewReader(decompressor); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return fs.ErrNotExist
		} else if err != nil {
			return err
		}
		if _, file, _ := strings.Cut(path.Clean(h.Name), "/"); file == name {
			return read(r)
		}
	}
}
