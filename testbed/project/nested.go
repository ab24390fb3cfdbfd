package project

import (
	"archive/tar"
	"archive/zip"
	"compress/gzip"
	"io"
	"iter"
	"path"
)

// Limits of the search in a nested archive, which may expand without bound.
const (
	maxExpanded = 256 << 20
	memberHead  = 64 << 10
)

// Members yields the path and the beginning of each file in a tar, tar.gz or zip archive. It yields nothing for other
// content, and stops at any damage.
func Members(content io.ReaderAt, size int64) iter.Seq2[string, []byte] {
	var magic [2]byte
	_, _ = content.ReadAt(magic[:], 0) // a shorter file is no archive
	return func(yield func(string, []byte) bool) {
		pass := func(name string, r io.Reader) bool {
			head, _ := io.ReadAll(io.LimitReader(r, memberHead)) // a part is better than nothing
			return yield(path.Clean(name), head)
		}
		switch whole := io.NewSectionReader(content, 0, size); string(magic[:]) {
		case "PK":
			zipMembers(whole, pass)
		case "\x1f\x8b": // RFC 1952
			if expanded, err := gzip.NewReader(whole); err == nil {
				tarMembers(io.LimitReader(expanded, maxExpanded), pass)
			}
		default:
			tarMembers(whole, pass)
		}
	}
}

func zipMembers(content *io.SectionReader, pass func(string, io.Reader) bool) {
	archive, _ := zip.NewReader(content, content.Size()) // an unsafe path is an error too
	for i, more := 0, archive != nil; more && i < min(len(archive.File), maxExpanded/memberHead); i++ {
		if member, err := archive.File[i].Open(); err == nil {
			more = pass(archive.File[i].Name, member)
			_ = member.Close()
		}
	}
}

func tarMembers(content io.Reader, pass func(string, io.Reader) bool) {
	for archive := tar.NewReader(content); ; {
		if h, err := archive.Next(); err != nil || !pass(h.Name, archive) {
			return
		}
	}
}
