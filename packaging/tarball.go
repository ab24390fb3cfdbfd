package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
)

// tarball adds an archive to unpack into /usr/local. That of kubeinit has the programs that it uploads to hosts, under
// the names that it looks for.
func (r *release) tarball(prog program, p platform, files []file) error {
	files = slices.Clone(files)
	ours, err := os.ReadFile(path.Join(r.source, "LICENSE"))
	if err != nil {
		return err
	}
	files = append(files, file{"share/doc/" + prog.name + "/LICENSE", 0o644, ours})
	if prog == meshd && p.os == "linux" {
		units, err := r.units("/usr/local/bin/meshd")
		if err != nil {
			return err
		}
		files = append(files, units...)
	}
	for _, host := range r.platforms {
		if prog != kubeinit || !host.runsNodes() {
			continue
		}
		agents := map[string]program{"meshd": meshd}
		if host != p {
			agents = map[string]program{"meshd-linux-" + host.arch: meshd, "kubeinit-linux-" + host.arch: kubeinit, "planet-agent-linux-" + host.arch: planetAgent}
		}
		for name, agent := range agents {
			data, err := os.ReadFile(r.binary(agent, host))
			if err != nil {
				return err
			}
			files = append(files, file{"bin/" + name, 0o755, data})
		}
	}
	if i := slices.IndexFunc(r.platforms, func(p platform) bool { return p.os == "linux" }); prog == kubeinit && i >= 0 {
		text, err := r.notices(meshd, r.platforms[i])
		if err != nil {
			return err
		}
		files = append(files, file{"share/doc/meshd/" + noticesFile, 0o644, text})
	}
	archive, err := r.tar(files)
	r.out[fmt.Sprintf("%s_%s_%s_%s.tar.gz", prog.name, r.version, p.os, p.arch)] = compress(archive, gzip.DefaultCompression)
	return err
}

// tar returns an archive of files, sorted and owned by root. For a link, data is the target. It adds no directories,
// so that unpacking leaves the modes of existing ones alone.
func (r *release) tar(files []file) ([]byte, error) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, f := range slices.SortedFunc(slices.Values(files), func(a, b file) int { return strings.Compare(a.path, b.path) }) {
		h := &tar.Header{Name: f.path, Mode: int64(f.mode.Perm()), Size: int64(len(f.data)), ModTime: r.date, Typeflag: tar.TypeReg}
		switch f.mode.Type() {
		case os.ModeDir:
			h.Typeflag, h.Name = tar.TypeDir, f.path+"/"
		case os.ModeSymlink:
			h.Typeflag, h.Linkname, h.Size = tar.TypeSymlink, string(f.data), 0
		}
		if err := w.WriteHeader(h); err != nil {
			return nil, err
		}
		if _, err := w.Write(f.data[:h.Size]); err != nil {
			return nil, err
		}
	}
	err := w.Close()
	return b.Bytes(), err
}
