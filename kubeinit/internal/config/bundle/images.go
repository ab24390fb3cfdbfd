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

// ArchiveImages returns the sorted full names of the images in an archive. It reads two formats, plain or compressed
// with gzip: the format of "docker save" (manifest.json), and the OCI layout of "ctr images export" (index.json).
// If an archive has both files, index.json takes precedence, as in "ctr images import".
func ArchiveImages(r io.Reader) ([]string, error) { return archiveImages(r, "") }

// archiveImages implements ArchiveImages. If arch is not empty, it also refuses an archive whose images are all for
// other CPU architectures.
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
	docker, layout, archs, err := scanArchive(archive)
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

// Limits for an image archive.
const (
	maxEntries = 1 << 16 // tar entries
	maxIndex   = 4 << 20 // bytes of an index; a kilobyte for each image is plenty
)

// scanArchive reads an image archive. docker is the content of manifest.json, and layout is the content of index.json;
// each is nil if the file is missing. archs are the architectures in the images' configurations (image-spec, config.md).
func scanArchive(r io.Reader) (docker, layout []byte, archs []string, err error) {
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
			continue // a file of this size is a layer, which has no name or architecture
		}
		text, err := io.ReadAll(t)
		if err != nil {
			return nil, nil, nil, err
		}
		switch name {
		case "manifest.json":
			docker = text
		case "index.json":
			layout = text
		default: // the name of a configuration is its digest, so only the content identifies it
			if arch := configArchitecture(text); arch != "" {
				archs = append(archs, arch)
			}
		}
	}
	return nil, nil, nil, fmt.Errorf("more than %d entries", maxEntries)
}

// configArchitecture returns the CPU architecture if text is an image's configuration, and otherwise "".
func configArchitecture(text []byte) string {
	var config struct {
		Architecture string `json:"architecture"`
	}
	if json.Unmarshal(text, &config) != nil {
		return "" // another file, such as a small layer
	}
	if config.Architecture == "unknown" {
		return "" // an attestation
	}
	return config.Architecture
}

// dockerNames returns the full image names in the manifest.json of "docker save".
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

// The annotations that name an image in index.json. containerdName is containerd's annotation. layoutName is the OCI's
// (image-spec, annotations.md), and its value may be only a tag.
const (
	containerdName = "io.containerd.image.name"
	layoutName     = "org.opencontainers.image.ref.name"
)

// layoutNames returns the image names in the index.json of an OCI layout. It skips images that have only a tag.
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

// fullName adds the default registry and tag to an image name, as Docker does. For example, "nginx" becomes
// "docker.io/library/nginx:latest".
func fullName(ref string) string {
	first, _, hasSlash := strings.Cut(ref, "/")
	firstIsRegistry := strings.ContainsAny(first, ".:") || first == "localhost"
	switch {
	case !hasSlash:
		ref = "docker.io/library/" + ref
	case !firstIsRegistry:
		ref = "docker.io/" + ref
	}
	hasTag := strings.Contains(ref[strings.LastIndexByte(ref, '/'):], ":")
	hasDigest := strings.Contains(ref, "@")
	if !hasTag && !hasDigest {
		ref += ":latest"
	}
	return ref
}
