package image

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"path"
	"runtime"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/partial"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/planetmesh/planetmesh/testbed/registry"
)

// Pods on this machine have no container runtime that could unpack their images. Pull and Image.Unpack do that work: they
// apply the layers in order to one directory, which becomes the containers' root file system. An image is untrusted input,
// so all writes go through an os.Root, which no path and no symbolic link can leave.

// Unpacked describes an image whose files are in a directory.
type Unpacked struct {
	Dir    string
	ID     string // as a kubelet reports it
	Config v1.Config
}

var thisPlatform = v1.Platform{OS: "linux", Architecture: runtime.GOARCH}

// Pull unpacks an image of a registry into an empty directory. It uses the credentials of docker login.
func Pull(ctx context.Context, reference, dir string) (Unpacked, error) {
	parsed, err := name.ParseReference(reference)
	if err != nil {
		return Unpacked{}, err
	}
	top, err := remote.Get(parsed, remote.WithContext(ctx), remote.WithPlatform(thisPlatform), remote.WithAuthFromKeychain(authn.DefaultKeychain))
	if err != nil {
		return Unpacked{}, err
	}
	pulled, err := top.Image()
	if err != nil {
		return Unpacked{}, err
	}
	config, err := pulled.ConfigFile()
	if err != nil {
		return Unpacked{}, err
	}
	layers, err := pulled.Layers()
	if err != nil {
		return Unpacked{}, err
	}
	// The library calls Docker Hub index.docker.io, and a kubelet reports it as docker.io.
	repository := parsed.Context().Name()
	if parsed.Context().RegistryStr() == name.DefaultRegistry {
		repository = "docker.io/" + parsed.Context().RepositoryStr()
	}
	return Unpacked{dir, repository + "@" + top.Digest.String(), config.Config}, unpack(dir, config, layers)
}

// Unpack writes the files of the image for this machine's architecture into an empty directory.
func (i *Image) Unpack(dir string) (Unpacked, error) {
	for _, blob := range i.blobs {
		otherPlatform := blob.Platform != nil && !blob.Platform.Satisfies(thisPlatform)
		if !blob.MediaType.IsImage() || otherPlatform {
			continue
		}
		var m document
		if err := readJSON(i.store, blob, &m); err != nil {
			return Unpacked{}, err
		}
		var config v1.ConfigFile
		if err := readJSON(i.store, m.Config, &config); err != nil {
			return Unpacked{}, err
		}
		var layers []v1.Layer
		for _, d := range m.Layers {
			layer, err := partial.CompressedToLayer(storedLayer{d, i.store})
			if err != nil {
				return Unpacked{}, err
			}
			layers = append(layers, layer)
		}
		// The ID has the same form as on a cluster. No pod serves the image here, so the address in the ID is 0.0.0.0.
		return Unpacked{dir, registry.Reference(netip.IPv4Unspecified(), i.Name, i.Digest()), config.Config}, unpack(dir, &config, layers)
	}
	return Unpacked{}, fmt.Errorf("the image has no variant for %s", thisPlatform)
}

// storedLayer implements partial.CompressedLayer. Package partial detects whether and how the blob is compressed.
type storedLayer struct {
	blob  v1.Descriptor
	store registry.Store
}

func (l storedLayer) Digest() (v1.Hash, error)            { return l.blob.Digest, nil }
func (l storedLayer) Size() (int64, error)                { return l.blob.Size, nil }
func (l storedLayer) MediaType() (types.MediaType, error) { return l.blob.MediaType, nil }
func (l storedLayer) Compressed() (io.ReadCloser, error) {
	return os.Open(l.store.Path(l.blob.Digest.Hex))
}

// unpack applies the layers to a directory, in their order. Their uncompressed size is limited to MaxSize.
func unpack(dir string, config *v1.ConfigFile, layers []v1.Layer) error {
	if config.Architecture != runtime.GOARCH {
		return fmt.Errorf("the image is for the architecture %q; want %s", config.Architecture, runtime.GOARCH)
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	var size int64
	for _, layer := range layers {
		r, err := layer.Uncompressed()
		if err != nil {
			return err
		}
		// The copy to bounded only counts the bytes.
		if err := errors.Join(applyLayer(root, io.TeeReader(r, bounded{io.Discard, &size})), r.Close()); err != nil {
			return err
		}
	}
	return nil
}

// applyLayer applies a changeset (OCI image-spec, layer.md). It leaves out owners, set-user-ID bits and special files.
func applyLayer(root *os.Root, layer io.Reader) error {
	added := map[string]bool{".": true} // the paths of this layer, with their parent directories
	for r := tar.NewReader(layer); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			_, err = io.Copy(io.Discard, layer) // the reader verifies the digest at its end
			return err
		} else if err != nil {
			return err
		}
		file := path.Join(".", h.Name)
		// ValidPath refuses "..". It would also refuse a name that is not UTF-8, which Linux allows.
		if !fs.ValidPath(strings.ToValidUTF8(file, "_")) {
			return fmt.Errorf("the path %q leaves the image", h.Name)
		}
		for p := file; !added[p]; p = path.Dir(p) {
			added[p] = true
		}
		// The whiteout .wh.NAME removes NAME of the lower layers. The opaque whiteout .wh..wh..opq removes all that the
		// lower layers have in its directory.
		switch hidden, whiteout := strings.CutPrefix(path.Base(file), ".wh."); {
		case !whiteout:
			err = addEntry(root, file, h, r)
		case hidden == ".wh..opq":
			err = removeLower(root, path.Dir(file), added)
		default:
			err = removeLower(root, path.Join(path.Dir(file), hidden), added)
		}
		if err != nil {
			return err
		}
	}
}

// removeLower removes what lower layers have put at or below a path. It keeps the paths in added, which the current
// layer has written.
func removeLower(root *os.Root, file string, added map[string]bool) error {
	if !added[file] {
		return root.RemoveAll(file)
	}
	if info, err := root.Lstat(file); err != nil || !info.IsDir() {
		return nil
	}
	entries, err := fs.ReadDir(root.FS(), file)
	for _, entry := range entries {
		err = errors.Join(err, removeLower(root, path.Join(file, entry.Name()), added))
	}
	return err
}

// addEntry creates the file of a tar entry. The entry replaces an existing file, but two directories are merged.
func addEntry(root *os.Root, file string, h *tar.Header, content io.Reader) error {
	if err := root.MkdirAll(path.Dir(file), 0o755); err != nil {
		return err
	}
	old, err := root.Lstat(file)
	exists := err == nil
	bothDirectories := exists && old.IsDir() && h.Typeflag == tar.TypeDir
	if exists && !bothDirectories {
		if err := root.RemoveAll(file); err != nil {
			return err
		}
	}
	mode := h.FileInfo().Mode() & (fs.ModePerm | fs.ModeSticky)
	switch h.Typeflag {
	case tar.TypeDir:
		// The owner keeps all permissions, so that this process can add files to the directory without root.
		return errors.Join(root.MkdirAll(file, 0o755), root.Chmod(file, mode|0o700))
	case tar.TypeSymlink:
		return root.Symlink(h.Linkname, file)
	case tar.TypeLink:
		return root.Link(path.Join(".", h.Linkname), file)
	case tar.TypeReg, tar.TypeGNUSparse:
		f, err := root.Create(file)
		if err != nil {
			return err
		}
		_, err = io.Copy(f, content)
		return errors.Join(err, f.Chmod(mode), f.Close(), root.Chtimes(file, h.ModTime, h.ModTime))
	}
	return nil
}
