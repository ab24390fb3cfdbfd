package image

import (
	"archive/tar"
	"bufio"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// The first bytes of gzip (RFC 1952) and Zstandard (RFC 8878).
const (
	gzipMagic = "\x1f\x8b"
	zstdMagic = "\x28\xb5\x2f\xfd"
)

// maxFiles limits the number of files in an image's tar archive, and the number of its manifests.
// An archive has only a few files for each layer.
const maxFiles = 10_000

// savedImage is an entry of the file manifest.json that docker save writes.
type savedImage struct {
	Config           string
	RepoTags, Layers []string
}

// fromTar stores the image of a tar archive. Its layers stay as they are, compressed or not.
// The archive has one of two formats: an OCI layout with index.json, or the older format of docker save with manifest.json.
// If the archive has both files, index.json applies.
func (s *Set) fromTar(archive io.Reader) (v1.Descriptor, error) {
	files, err := s.unpack(archive)
	index, isLayout := files["index.json"]
	_, isSaved := files["manifest.json"]
	// An error after the first file is a real failure in an archive, such as a size limit. A bad tar header or an earlier error
	// means that the input is no tar archive, and the hint at the end then lists the accepted inputs.
	failedInArchive := err != nil && !errors.Is(err, tar.ErrHeader) && len(files) > 0
	switch {
	case failedInArchive:
		return v1.Descriptor{}, err
	case err == nil && isLayout:
		return s.fromLayout(index)
	case err == nil && isSaved:
		return s.fromSaved(files)
	}
	return v1.Descriptor{}, cli.Hint(errors.Join(errors.New("want an image from docker save, an OCI layout in a tar archive, a static Linux program, or a directory"), err),
		"build a Go program with CGO_ENABLED=0 GOOS=linux; a script needs an image with its interpreter")
}

// unpack stores each file of a tar archive as a blob, and returns the blobs by the names of the files. No name in the
// archive therefore reaches the file system. The archive may be compressed with gzip.
// With an error, unpack returns the files up to that error.
func (s *Set) unpack(archive io.Reader) (map[string]v1.Descriptor, error) {
	buffered := bufio.NewReader(archive)
	r := tar.NewReader(buffered)
	if magic, _ := buffered.Peek(len(gzipMagic)); string(magic) == gzipMagic {
		decompressor, err := gzip.NewReader(buffered)
		if err != nil {
			return nil, err
		}
		r = tar.NewReader(decompressor)
	}
	files, links := map[string]v1.Descriptor{}, map[string]string{}
	for range maxFiles {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			// Resolve the links at the end, because a link may come before its target.
			for name, target := range links {
				if d, ok := files[target]; ok {
					files[name] = d
				}
			}
			return files, nil
		} else if err != nil {
			return files, err
		}
		switch name := path.Clean(h.Name); h.Typeflag {
		case tar.TypeSymlink: // docker save writes a repeated layer once, and links to it
			links[name] = path.Join(path.Dir(name), h.Linkname)
		case tar.TypeReg:
			if files[name], err = s.put("", func(w io.Writer) error { return copyAll(w, r) }); err != nil {
				return files, err
			}
		}
	}
	return files, cli.Hint(fmt.Errorf("more than %d files", maxFiles), "if this is a root file system, unpack it and name the directory")
}

func copyAll(w io.Writer, r io.Reader) error {
	_, err := io.Copy(w, r)
	return err
}

// fromLayout finds the Linux images below the index of an OCI layout, which may have nested indexes.
// It returns the only such image. If there are images for several architectures, it returns a new index of them.
func (s *Set) fromLayout(index v1.Descriptor) (v1.Descriptor, error) {
	index.MediaType = types.OCIImageIndex
	var images []v1.Descriptor
	queue := []v1.Descriptor{index} // the indexes and manifests to visit; each index appends its entries
	for n := 0; n < len(queue); n++ {
		d := queue[n]
		var m document
		// An exported image keeps the index of all platforms, but may have the manifests of only some platforms.
		if err := readJSON(s.store, d, &m); errors.Is(err, os.ErrNotExist) {
			continue
		} else if err != nil {
			return d, fmt.Errorf("read %s: %w", d.Digest, err)
		}
		queue = append(queue, m.Manifests...)
		if len(queue) > maxFiles {
			return d, fmt.Errorf("more than %d manifests", maxFiles)
		}
		var p v1.Platform
		isLinuxImage := d.MediaType.IsImage() && readJSON(s.store, m.Config, &p) == nil && p.OS == "linux"
		if !isLinuxImage { // attestations have the OS "unknown"
			continue
		}
		if slices.ContainsFunc(images, func(i v1.Descriptor) bool { return i.Digest == d.Digest }) {
			continue // the index lists the same image twice
		}
		if slices.ContainsFunc(images, func(i v1.Descriptor) bool { return i.Platform.Equals(p) }) {
			return d, cli.Hint(fmt.Errorf("several images for %s", p), "save one image in each file")
		}
		images = append(images, v1.Descriptor{MediaType: d.MediaType, Size: d.Size, Digest: d.Digest, Platform: &p})
	}
	switch len(images) {
	case 0:
		return index, cli.Hint(errors.New("no whole image for Linux"), "save the image again")
	case 1:
		return images[0], nil
	}
	return s.putJSON(types.OCIImageIndex, v1.IndexManifest{SchemaVersion: 2, MediaType: types.OCIImageIndex, Manifests: images})
}

// fromSaved makes an OCI manifest for an archive that docker save wrote before version 25.
func (s *Set) fromSaved(files map[string]v1.Descriptor) (v1.Descriptor, error) {
	var saved []savedImage
	if err := readJSON(s.store, files["manifest.json"], &saved); err != nil {
		return v1.Descriptor{}, fmt.Errorf("manifest.json: %w", err)
	}
	if len(saved) != 1 {
		return v1.Descriptor{}, cli.Hint(fmt.Errorf("%d images", len(saved)), "save one image in each file")
	}
	var parts []v1.Descriptor // the configuration, and then the layers; putManifest corrects the configuration's media type
	for _, name := range append([]string{saved[0].Config}, saved[0].Layers...) {
		d, ok := files[path.Clean(name)]
		if !ok {
			return d, cli.Hint(fmt.Errorf("%.100q is missing", name), "save the image again")
		}
		// manifest.json has no media types, so the first bytes of a layer must show its compression.
		switch head, err := readBlob(s.store, d); {
		case err != nil:
			return d, err
		case strings.HasPrefix(string(head), gzipMagic):
			d.MediaType = types.OCILayer
		case strings.HasPrefix(string(head), zstdMagic):
			d.MediaType = types.OCILayerZStd
		default:
			d.MediaType = types.OCIUncompressedLayer
		}
		parts = append(parts, d)
	}
	return s.putManifest(parts[0], parts[1:]...)
}
