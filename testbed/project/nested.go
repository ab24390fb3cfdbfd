package project

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"compress/gzip"
	"io"
	"path"
)

// Limits of the search in a nested archive, which may expand without bound.
const (
	maxExpanded = 256 << 20
	memberHead  = 64 << 10
)

// Members passes the path and the beginning of each file in a tar, tar.gz or zip archive to use. It passes nothing for other
// content, and stops at any damage.
func Members(content []byte, use func(name string, head []byte)) {
	pass := func(name string, r io.Reader) {
		head, _ := io.ReadAll(io.LimitReader(r, memberHead)) // a part is better than nothing
		use(path.Clean(name), head)
	}
	var r io.Reader = bytes.NewReader(content)
	if bytes.HasPrefix(content, []byte("PK")) {
		archive, _ := zip.NewReader(bytes.NewReader(content), int64(len(content))) // an unsafe path is an error too
		for i := 0; archive != nil && i < min(len(archive.File), maxExpanded/memberHead); i++ {
			if member, err := archive.File[i].Open(); err == nil {
				pass(archive.File[i].Name, member)
				_ = member.Close()
			}
		}
		return
	}
	if bytes.HasPrefix(content, []byte("\x1f\x8b")) { // RFC 1952
		expanded, err := gzip.NewReader(r)
		if err != nil {
			return
		}
		r = io.LimitReader(expanded, maxExpanded)
	}
	for archive := tar.NewReader(r); ; {
		h, err := archive.Next()
		if err != nil {
			return
		}
		pass(h.Name, archive)
	}
}
