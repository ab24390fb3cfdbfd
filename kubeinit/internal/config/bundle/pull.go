package bundle

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// Puller pulls images from registries, with the credentials of "docker login".
type Puller struct {
	Arch   string // as in GOARCH
	Client *http.Client
	// Logf reports progress.
	Logf func(format string, args ...any)
}

// Pull writes an image as an archive in the OCI layout (image-spec, image-layout.md). Like "ctr
// images export", it keeps a multi-platform index unchanged and adds only the blobs of one
// platform, so the image keeps its digest. After an error, the data written to w is unusable.
func (p Puller) Pull(ctx context.Context, w io.Writer, ref string) error {
	err := p.pull(ctx, w, fullName(ref))
	if refused, ok := errors.AsType[*transport.Error](err); ok {
		err = statusError{err, refused.StatusCode}
	}
	if err != nil {
		return fmt.Errorf("pull %s: %w", ref, err)
	}
	return nil
}

// pull implements Pull for a full image name. It writes these files:
//
//	oci-layout     the version of the layout
//	index.json     one entry, which gives the image its name
//	blobs/sha256/  the multi-platform index if there is one, and the manifest, configuration and layers for p.Arch
func (p Puller) pull(ctx context.Context, w io.Writer, ref string) error {
	parsed, err := name.ParseReference(ref)
	if err != nil {
		return markPermanent(err)
	}
	// top is what the name refers to: a multi-platform index, or the manifest of a single image.
	top, err := remote.Get(parsed, remote.WithContext(ctx), remote.WithTransport(p.Client.Transport),
		remote.WithAuthFromKeychain(authn.DefaultKeychain), remote.WithPlatform(v1.Platform{OS: "linux", Architecture: p.Arch}))
	if err != nil {
		return err
	}
	image, err := top.Image() // from an index, this selects the image for p.Arch
	if err != nil {
		return err
	}
	config, err := image.ConfigFile()
	if err != nil {
		return err
	}
	if config.Architecture != p.Arch {
		return markPermanent(fmt.Errorf("the image is for %s, but the bundle for %s", config.Architecture, p.Arch))
	}
	entry := v1.Descriptor{MediaType: top.MediaType, Size: top.Size, Digest: top.Digest, Annotations: map[string]string{containerdName: ref}}
	index, indexErr := json.Marshal(v1.IndexManifest{SchemaVersion: 2, Manifests: []v1.Descriptor{entry}})
	rawManifest, manifestErr := image.RawManifest()
	rawConfig, configErr := image.RawConfigFile()
	layers, layersErr := image.Layers()
	if err := errors.Join(indexErr, manifestErr, configErr, layersErr); err != nil {
		return err
	}
	archive := layoutWriter{w: w, written: map[v1.Hash]bool{}}
	if err := errors.Join(
		archive.writeFile("oci-layout", []byte(`{"imageLayoutVersion":"1.0.0"}`)),
		archive.writeFile("index.json", index),
		archive.writeBlob(top.Manifest),
		archive.writeBlob(rawManifest), // without an index, this is the same blob as top.Manifest
		archive.writeBlob(rawConfig),
	); err != nil {
		return err
	}
	for i, layer := range layers {
		size, err := layer.Size()
		if err != nil {
			return err
		}
		p.Logf("pulling %s: layer %d of %d, %.1f MiB", ref, i+1, len(layers), float64(size)/(1<<20))
		if err := archive.writeLayer(layer, size); err != nil {
			return err
		}
	}
	_, err = w.Write(make([]byte, endMarkerSize)) // the zeros that end a tar archive
	return err
}

// layoutWriter writes the files of an image archive in the OCI layout. It writes each blob only once.
type layoutWriter struct {
	w       io.Writer
	written map[v1.Hash]bool
}

func (a layoutWriter) writeFile(path string, content []byte) error {
	return writeEntry(a.w, path, int64(len(content)), 0o644, bytes.NewReader(content))
}

func (a layoutWriter) writeBlob(content []byte) error {
	digest, _, err := v1.SHA256(bytes.NewReader(content))
	if err != nil || a.written[digest] {
		return err
	}
	a.written[digest] = true
	return a.writeFile("blobs/sha256/"+digest.Hex, content)
}

func (a layoutWriter) writeLayer(l v1.Layer, size int64) error {
	digest, err := l.Digest()
	if err != nil || a.written[digest] {
		return err
	}
	a.written[digest] = true
	r, err := l.Compressed()
	if err != nil {
		return err
	}
	defer r.Close()
	if err := writeEntry(a.w, "blobs/"+digest.Algorithm+"/"+digest.Hex, size, 0o644, r); err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, r) // the reader verifies the digest when it reaches the end
	return err
}
