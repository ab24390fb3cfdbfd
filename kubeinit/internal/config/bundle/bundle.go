// Package bundle creates and reads the file for air-gapped installation, which holds binaries, CNI plug-ins, systemd
// units, container images and Debian packages.
//
// A bundle is an uncompressed tar archive, so standard tools can list it and a single file can be uploaded from it.
// It begins with a manifest of the size and SHA-256 of each file. The files follow in the manifest's order, and a file
// SHA256SUMS comes last. Bundles are reproducible: every header is derived from the manifest, and any other header is
// refused. A bundle therefore cannot hold links, path traversals, duplicates or unlisted files.
//
// The content is verified against the manifest. The manifest is not signed, so a bundle must come through a trusted
// channel.
package bundle

import (
	"fmt"
	"io"
	"os"
)

// Bundle is a bundle that has been read and verified completely. It is immutable and safe for concurrent use.
type Bundle struct {
	Manifest
	offsets map[string]int64                                // where the content of each file begins, by path
	section func(offset, size int64) (io.ReadCloser, error) // opens a byte range of the bundle
}

// Open reads and verifies a whole bundle. The error names the damaged part. Each call of Content opens the file
// again.
func Open(name string) (*Bundle, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := read(f)
	if err != nil {
		return nil, fmt.Errorf("bundle %s: %w", name, err)
	}
	b.section = func(offset, size int64) (io.ReadCloser, error) {
		f, err := os.Open(name)
		if err != nil {
			return nil, err
		}
		return section{io.NewSectionReader(f, offset, size), f}, nil
	}
	return b, nil
}

// New is like Open, but reads a bundle of size bytes from r.
func New(r io.ReaderAt, size int64) (*Bundle, error) {
	b, err := read(io.NewSectionReader(r, 0, size))
	if err != nil {
		return nil, fmt.Errorf("bundle: %w", err)
	}
	b.section = func(offset, size int64) (io.ReadCloser, error) {
		return section{io.NewSectionReader(r, offset, size), io.NopCloser(nil)}, nil
	}
	return b, nil
}

// section reads a byte range of a bundle. Its Closer closes the file, if one was opened for the range.
type section struct {
	*io.SectionReader
	io.Closer
}

// Content opens a file of the bundle. Another process may have changed the bundle since Open, so the caller must
// verify the digest again.
func (b *Bundle) Content(f File) (io.ReadCloser, error) {
	offset, ok := b.offsets[f.Path]
	if !ok {
		return nil, fmt.Errorf("the bundle has no %s", f.Path)
	}
	return b.section(offset, f.Size)
}
