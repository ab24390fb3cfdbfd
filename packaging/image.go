package main

import (
	"compress/gzip"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
)

// images adds the container images of meshd and planet-agent for each platform that runs them.
func (r *release) images() error {
	var errs []error
	for _, p := range r.platforms {
		if p.os == "linux" && !p.isRouter() {
			errs = append(errs, r.image(meshd, p, oci.ImageConfig{
				Entrypoint: []string{"/usr/bin/meshd"}, Cmd: []string{"run"}, Env: []string{"PATH=/usr/bin"},
				Volumes: map[string]struct{}{"/var/lib/meshd": {}}, ExposedPorts: map[string]struct{}{"17946/udp": {}},
			}))
		}
		if p.runsNodes() && !r.onlyMeshd {
			errs = append(errs, r.sbom(planetAgent, p), r.image(planetAgent, p, oci.ImageConfig{Entrypoint: []string{"/planet-agent"}}))
		}
	}
	return errors.Join(errs...)
}

// image adds a container image with one layer, as a tar archive of an OCI image layout. In that layout, index.json names
// the manifest, and the manifest names the configuration and the layer. Those three are blobs, named by their digests.
// The archive also has the manifest.json that docker load needs. run says how a container starts the program.
func (r *release) image(prog program, p platform, run oci.ImageConfig) error {
	layer, err := r.layer(prog, p, run.Entrypoint[0])
	if err != nil {
		return err
	}
	run.Labels = map[string]string{
		oci.AnnotationTitle: prog.name, oci.AnnotationDescription: prog.summary, oci.AnnotationVersion: r.version,
		oci.AnnotationSource: homepage, oci.AnnotationLicenses: licence,
	}
	var files []file
	var errs []error
	encode := func(v any) []byte {
		b, err := json.Marshal(v)
		errs = append(errs, err)
		return b
	}
	pathOf := func(d oci.Descriptor) string { return "blobs/sha256/" + d.Digest.Encoded() }
	// blob adds data to the layout, and returns its descriptor.
	blob := func(mediaType string, data []byte) oci.Descriptor {
		d := oci.Descriptor{MediaType: mediaType, Digest: digestOf(data), Size: int64(len(data))}
		files = append(files, file{pathOf(d), 0o644, data})
		return d
	}
	target := oci.Platform{OS: p.os, Architecture: p.arch}
	if p.arch == "arm" {
		target.Variant = "v7"
	}
	config := blob(oci.MediaTypeImageConfig, encode(oci.Image{
		Created: &r.date, Platform: target, RootFS: oci.RootFS{Type: "layers", DiffIDs: []digest.Digest{digestOf(layer)}},
		Config: run,
	}))
	packed := blob(oci.MediaTypeImageLayerGzip, compress(layer, gzip.DefaultCompression))
	version2 := specs.Versioned{SchemaVersion: 2}
	manifest := blob(oci.MediaTypeImageManifest, encode(oci.Manifest{
		Versioned: version2, MediaType: oci.MediaTypeImageManifest, Config: config, Layers: []oci.Descriptor{packed},
	}))
	name := "localhost/" + prog.name + ":" + strings.ReplaceAll(r.version, "+", "_") // a tag cannot contain "+"
	manifest.Platform = &target
	manifest.Annotations = map[string]string{oci.AnnotationRefName: name, "io.containerd.image.name": name}
	files = append(files,
		file{"blobs", os.ModeDir | 0o755, nil}, file{"blobs/sha256", os.ModeDir | 0o755, nil},
		file{oci.ImageLayoutFile, 0o644, encode(oci.ImageLayout{Version: oci.ImageLayoutVersion})},
		file{oci.ImageIndexFile, 0o644, encode(oci.Index{Versioned: version2, MediaType: oci.MediaTypeImageIndex, Manifests: []oci.Descriptor{manifest}})},
		file{"manifest.json", 0o644, encode([]dockerManifest{{pathOf(config), []string{name}, []string{pathOf(packed)}}})},
	)
	archive, err := r.tar(files)
	r.out[fmt.Sprintf("%s_%s_linux_%s.oci.tar", prog.name, r.version, p.arch)] = archive
	return errors.Join(append(errs, err)...)
}

// dockerManifest is an entry of manifest.json (Docker Image Specification v1.3).
type dockerManifest struct {
	Config           string
	RepoTags, Layers []string
}

func digestOf(data []byte) digest.Digest {
	return digest.Digest(fmt.Sprintf("sha256:%x", sha256.Sum256(data)))
}

// layer returns the image's root file system as a tar archive. It has the program at the absolute path entry, the program's
// licences and its directories.
func (r *release) layer(prog program, p platform, entry string) ([]byte, error) {
	binary, err := os.ReadFile(r.binary(prog, p))
	if err != nil {
		return nil, err
	}
	notices, err := r.notices(prog, p)
	if err != nil {
		return nil, err
	}
	doc := "usr/share/doc/" + prog.name
	files := []file{{entry[1:], 0o755, binary}, {doc + "/copyright", 0o644, []byte(copyright)}, {doc + "/" + noticesFile, 0o644, notices}}
	dirs := "usr usr/share usr/share/doc " + doc
	if prog == meshd {
		files = append(files, file{"var/lib/meshd", os.ModeDir | 0o700, nil}, file{"var/run", os.ModeSymlink | 0o777, []byte("../run")})
		dirs += " etc etc/meshd run usr/bin var var/lib"
	}
	for dir := range strings.FieldsSeq(dirs) {
		files = append(files, file{dir, os.ModeDir | 0o755, nil})
	}
	return r.tar(files)
}
