package bundle

import (
	"archive/tar"
	"bufio"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
)

// ArchiveImages returns the full names of the images in an archive, sorted. It
// knows what "docker save" writes (manifest.json) and the layout of the OCI
// (index.json), which "ctr images export" writes, either also compressed by gzip.
// Where an archive has both, the second one counts, as for ctr images import.
func ArchiveImages(r io.Reader) ([]string, error) { return archiveImages(r, "") }

// archiveImages also refuses an archive whose images are all for other CPU architectures than
// arch, unless that is empty.
func archiveImages(r io.Reader, arch string) ([]string, error) {
	in := bufio.NewReader(r)
	var archive io.Reader = in
	if magic, err := in.Peek(2); err == nil && magic[0] == 0x1f && magic[1] == 0x8b { // RFC 1952
		z, err := gzip.NewReader(in)
		if err != nil {
			return nil, err
		}
		defer z.Close()
		archive = z
	}
	docker, layout, archs, err := indexes(archive)
	if err != nil {
		return nil, fmt.Errorf("not an image archive: %w", err)
	}
	if arch != "" && len(archs) > 0 && !slices.Contains(archs, arch) {
		return nil, fmt.Errorf("its images are for %s, but the bundle for %s: pull them with --platform linux/%[2]s", archs[0], arch)
	}
	var names []string
	switch {
	case layout != nil:
		names, err = layoutNames(layout)
	case docker != nil:
		names, err = dockerNames(docker)
	default:
		err = errors.New("not an image archive: it has neither manifest.json nor index.json")
	}
	if err != nil {
		return nil, err
	}
	slices.Sort(names)
	names = slices.Compact(names)
	if len(names) == 0 {
		return nil, errors.New("its images have no full names: export them by name, as in ctr images export FILE NAME")
	}
	for _, n := range names {
		if !imageForm.MatchString(n) {
			return nil, fmt.Errorf("%.80q is not an image name", n)
		}
	}
	return names, nil
}

// Bounds of an archive: entries, and bytes of an index, of which a kilobyte per
// image is plenty.
const (
	maxEntries = 1 << 16
	maxIndex   = 4 << 20
)

// indexes finds the two kinds of indexes, nil for one that is not there, and the architectures
// in the images' configurations (image-spec, config.md).
func indexes(r io.Reader) (docker, layout []byte, archs []string, err error) {
	t := tar.NewReader(r)
	for range maxEntries {
		h, err := t.Next()
		if errors.Is(err, io.EOF) {
			return docker, layout, archs, nil
		}
		if err != nil {
			return nil, nil, nil, err
		}
		name := path.Clean(h.Name)
		if h.Size > maxIndex {
			if name == "manifest.json" || name == "index.json" {
				return nil, nil, nil, fmt.Errorf("%s has more than %d bytes", h.Name, maxIndex)
			}
			continue
		}
		text, err := io.ReadAll(t)
		if err != nil {
			return nil, nil, nil, err
		}
		var config struct {
			Architecture string `json:"architecture"`
		}
		switch {
		case name == "manifest.json":
			docker = text
		case name == "index.json":
			layout = text
		case json.Unmarshal(text, &config) == nil && config.Architecture != "" && config.Architecture != "unknown": // unknown: an attestation
			archs = append(archs, config.Architecture)
		}
	}
	return nil, nil, nil, fmt.Errorf("more than %d entries", maxEntries)
}

func dockerNames(text []byte) ([]string, error) {
	var images []struct {
		RepoTags []string `json:"RepoTags"`
	}
	if err := json.Unmarshal(text, &images); err != nil {
		return nil, fmt.Errorf("manifest.json: %w", err)
	}
	var names []string
	for _, i := range images {
		for _, tag := range i.RepoTags {
			names = append(names, fullName(tag))
		}
	}
	return names, nil
}

// Annotations of an image in an index: the first is containerd's, the second one
// the OCI's (image-spec, annotations.md), which may be a tag alone.
const (
	containerdName = "io.containerd.image.name"
	layoutName     = "org.opencontainers.image.ref.name"
)

func layoutNames(text []byte) ([]string, error) {
	var index struct {
		Manifests []struct {
			Annotations map[string]string `json:"annotations"`
		} `json:"manifests"`
	}
	if err := json.Unmarshal(text, &index); err != nil {
		return nil, fmt.Errorf("index.json: %w", err)
	}
	var names []string
	for _, m := range index.Manifests {
		if n := m.Annotations[containerdName]; n != "" {
			names = append(names, n)
		} else if n := m.Annotations[layoutName]; strings.Contains(n, "/") {
			names = append(names, n)
		}
	}
	return names, nil
}

// fullName adds the default registry and tag to an image name, as Docker does.
func fullName(ref string) string {
	first, _, deep := strings.Cut(ref, "/")
	switch {
	case !deep:
		ref = "docker.io/library/" + ref
	case !strings.ContainsAny(first, ".:") && first != "localhost":
		ref = "docker.io/" + ref
	}
	if !strings.Contains(ref[strings.LastIndexByte(ref, '/'):], ":") && !strings.Contains(ref, "@") {
		ref += ":latest"
	}
	return ref
}
