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

// tarball adds an archive to unpack into /usr/local. The archive of kubeinit also has the programs that kubeinit uploads
// to hosts.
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
	if prog == kubeinit {
		uploads, err := r.hostPrograms(p)
		if err != nil {
			return err
		}
		files = append(files, uploads...)
	}
	archive, err := r.tar(files)
	r.out[fmt.Sprintf("%s_%s_%s_%s.tar.gz", prog.name, r.version, p.os, p.arch)] = compress(archive, gzip.DefaultCompression)
	return err
}

// hostPrograms returns the extra files for the tarball of kubeinit on the platform p. kubeinit uploads programs to the
// cluster's hosts, whose architecture may differ from p. So the tarball has those programs for each platform of a node,
// under the names that kubeinit looks for. The files include the licence notices of meshd.
func (r *release) hostPrograms(p platform) (files []file, _ error) {
	for _, host := range r.platforms {
		if !host.runsNodes() {
			continue
		}
		programs := map[string]program{"meshd": meshd} // for its own platform, the archive already has kubeinit and planet-agent
		if host != p {
			programs = map[string]program{
				"meshd-linux-" + host.arch:        meshd,
				"kubeinit-linux-" + host.arch:     kubeinit,
				"planet-agent-linux-" + host.arch: planetAgent,
			}
		}
		for name, prog := range programs {
			data, err := os.ReadFile(r.binary(prog, host))
			if err != nil {
				return nil, err
			}
			files = append(files, file{"bin/" + name, 0o755, data})
		}
	}
	if i := slices.IndexFunc(r.platforms, func(p platform) bool { return p.os == "linux" }); i >= 0 {
		text, err := r.notices(meshd, r.platforms[i])
		if err != nil {
			return nil, err
		}
		files = append(files, file{"share/doc/meshd/" + noticesFile, 0o644, text})
	}
	return files, nil
}

// tar returns an archive of files, sorted and owned by root. It adds no parent directories, so that unpacking leaves the
// modes of existing directories alone.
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
