// Package image makes container images from local files, and uploads them to a cluster.
// docs/reference/experiments.md describes the sources: a static program, a directory, or the tar archive of an image.
// For pods that run on this machine, the package unpacks an image into a directory instead.
//
// The terms are those of the OCI image-spec. A blob is a file that is stored under its digest, and a descriptor refers to
// a blob. An image is a manifest, which lists a configuration and the layers with the files. An index lists one manifest for
// each architecture. Manifests, indexes, configurations and layers are all blobs.
package image

import (
	"archive/tar"
	"bufio"
	"bytes"
	"debug/elf"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/registry"
)

// MaxSize is how many bytes the images of a Set may have together.
const MaxSize = 8 << 30

// Set holds copies of images in a temporary directory, so a rebuild during an experiment changes nothing.
// The zero value is empty. Close removes the directory.
type Set struct {
	Images []*Image

	store registry.Store // the directory with the blobs of all images; "" until the first image
	size  int64          // the bytes that have been written to store
}

// Image is an image of a Set.
type Image struct {
	Name   string
	Config struct{ Entrypoint, Cmd []string } // with several architectures, from the last one

	root  v1.Descriptor   // the manifest, or the index of several architectures
	blobs []v1.Descriptor // root, and all blobs that root refers to
	store registry.Store
}

// Close removes the copies.
func (s *Set) Close() error { return os.RemoveAll(string(s.store)) }

// Load adds the image that a tar archive holds, or makes it from a static program or a directory.
func (s *Set) Load(name, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	r := bufio.NewReader(f)
	switch magic, _ := r.Peek(len(elf.ELFMAG)); {
	case info.IsDir():
		err = s.add(name, func() (v1.Descriptor, error) { return s.fromDirectory(path) })
	case string(magic) == elf.ELFMAG:
		err = s.add(name, func() (v1.Descriptor, error) { return s.fromProgram(path) })
	default:
		err = s.Read(name, r)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// Read adds the image in a tar archive.
func (s *Set) Read(name string, archive io.Reader) error {
	return s.add(name, func() (v1.Descriptor, error) { return s.fromTar(archive) })
}

// add adds an image to the Set. build stores the blobs of the image, and returns its manifest or its index.
func (s *Set) add(name string, build func() (v1.Descriptor, error)) (err error) {
	if s.store == "" {
		dir, err := os.MkdirTemp("", "kubectl-planet-")
		if err != nil {
			return err
		}
		s.store = registry.Store(dir)
	}
	i := &Image{Name: name, store: s.store}
	if i.root, err = build(); err != nil {
		return err
	}
	if err := i.include(i.root); err != nil {
		return err
	}
	s.Images = append(s.Images, i)
	return nil
}

// put stores a blob.
func (s *Set) put(mediaType types.MediaType, write func(io.Writer) error) (v1.Descriptor, error) {
	hash, size, err := s.store.Add(func(w io.Writer) error { return write(bounded{w, &s.size}) })
	return v1.Descriptor{MediaType: mediaType, Size: size, Digest: v1.Hash{Algorithm: "sha256", Hex: hash}}, err
}

func (s *Set) putJSON(mediaType types.MediaType, value any) (v1.Descriptor, error) {
	return s.put(mediaType, func(w io.Writer) error { return json.NewEncoder(w).Encode(value) })
}

func (s *Set) putManifest(config v1.Descriptor, layers ...v1.Descriptor) (v1.Descriptor, error) {
	config.MediaType = types.OCIConfigJSON
	return s.putJSON(types.OCIManifestSchema1, v1.Manifest{SchemaVersion: 2, MediaType: types.OCIManifestSchema1, Config: config, Layers: layers})
}

// bounded is a writer that adds the written bytes to *total, and fails once the total exceeds MaxSize.
type bounded struct {
	io.Writer
	total *int64
}

func (b bounded) Write(p []byte) (int, error) {
	*b.total += int64(len(p))
	if *b.total > MaxSize {
		return 0, fmt.Errorf("the images are too large; want at most %d GiB together", MaxSize>>30)
	}
	return b.Writer.Write(p)
}

// document has the fields of a manifest and of an index.
type document struct {
	Config            v1.Descriptor
	Layers, Manifests []v1.Descriptor
}

// readBlob returns the beginning of a blob, up to the size of the largest manifest.
func readBlob(store registry.Store, d v1.Descriptor) ([]byte, error) {
	f, err := os.Open(store.Path(d.Digest.Hex))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, registry.MaxManifest))
}

func readJSON(store registry.Store, d v1.Descriptor, into any) error {
	text, err := readBlob(store, d)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, into)
}

// include adds a blob to i.blobs. For a manifest or an index, it also adds all blobs that the document refers to.
// For a manifest, it also sets i.Config. It fails if the store lacks a blob, so an incomplete image is refused early.
func (i *Image) include(d v1.Descriptor) error {
	if slices.ContainsFunc(i.blobs, func(b v1.Descriptor) bool { return b.Digest == d.Digest }) {
		return nil
	}
	if info, err := os.Stat(i.store.Path(d.Digest.Hex)); err != nil || info.IsDir() || info.Size() != d.Size {
		return cli.Hint(fmt.Errorf("the blob %s is missing or damaged", d.Digest), "save the image again")
	}
	i.blobs = append(i.blobs, d)
	if !d.MediaType.IsImage() && !d.MediaType.IsIndex() { // a layer or a configuration refers to no other blob
		return nil
	}
	text, err := readBlob(i.store, d)
	if err != nil {
		return err
	}
	if _, err := registry.CheckManifest(text); err != nil {
		return err
	}
	var m document
	if err := json.Unmarshal(text, &m); err != nil {
		return err
	}
	parts := m.Manifests
	if d.MediaType.IsImage() {
		parts = append(m.Layers, m.Config)
		// Decode only the key "config" of the configuration, straight into i.Config.
		if err := readJSON(i.store, m.Config, &struct{ Config any }{&i.Config}); err != nil {
			return err
		}
	}
	for _, part := range parts {
		if err := i.include(part); err != nil {
			return err
		}
	}
	return nil
}

// Digest returns the digest of the image, as in "sha256:…".
func (i *Image) Digest() string { return i.root.Digest.String() }

// Size returns the bytes of all blobs.
func (i *Image) Size() (n int64) {
	for _, b := range i.blobs {
		n += b.Size
	}
	return n
}

// Write writes the image as a tar archive in the OCI image layout. With a tag, the archive names the image for
// containerd, and has the manifest.json of docker save. The same image gives the same bytes.
func (i *Image) Write(out io.Writer, tag string) error {
	w := tar.NewWriter(out)
	root := i.root
	file := func(name string, size int64, content io.Reader) error {
		if err := w.WriteHeader(&tar.Header{Name: name, Mode: 0o644, Size: size}); err != nil {
			return err
		}
		_, err := io.Copy(w, content)
		return err
	}
	jsonFile := func(name string, value any) error {
		text, err := json.Marshal(value)
		return errors.Join(err, file(name, int64(len(text)), bytes.NewReader(text)))
	}
	if tag != "" {
		root.Annotations = map[string]string{"io.containerd.image.name": tag, "org.opencontainers.image.ref.name": tag}
	}
	if tag != "" && root.MediaType.IsImage() { // manifest.json describes one architecture, so an index gets no such file
		var m document
		if err := readJSON(i.store, root, &m); err != nil {
			return err
		}
		saved := savedImage{Config: registry.BlobDir + m.Config.Digest.Hex, RepoTags: []string{tag}}
		for _, l := range m.Layers {
			saved.Layers = append(saved.Layers, registry.BlobDir+l.Digest.Hex)
		}
		if err := jsonFile("manifest.json", []savedImage{saved}); err != nil {
			return err
		}
	}
	if err := errors.Join(jsonFile("oci-layout", map[string]string{"imageLayoutVersion": "1.0.0"}),
		jsonFile("index.json", v1.IndexManifest{SchemaVersion: 2, MediaType: types.OCIImageIndex, Manifests: []v1.Descriptor{root}})); err != nil {
		return err
	}
	for _, b := range i.blobs {
		f, err := os.Open(i.store.Path(b.Digest.Hex))
		if err != nil {
			return err
		}
		if err := errors.Join(file(registry.BlobDir+b.Digest.Hex, b.Size, f), f.Close()); err != nil {
			return err
		}
	}
	return w.Close()
}
