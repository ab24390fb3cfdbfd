package bundle

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
)

// blockSize is the block size of a tar archive, and endMarkerSize is the size of the zeros that end the archive (POSIX,
// pax Interchange Format, ustar).
const (
	blockSize     = 512
	endMarkerSize = 2 * blockSize
)

// reader reads a bundle from start to end. offset is the number of bytes read so far.
//
// The manifest determines every byte of a bundle outside the files' contents. reader therefore builds the bytes that
// Write would write, and compares the input with those bytes. It parses a tar header only to find the manifest's size,
// or to word an error.
type reader struct {
	r      io.Reader
	offset int64
}

// read reads a whole bundle, verifies everything and notes where each file begins.
func read(r io.Reader) (*Bundle, error) {
	in := &reader{r: r}
	b := &Bundle{offsets: map[string]int64{}}
	text, err := in.manifest()
	if err != nil {
		return nil, err
	}
	if b.Manifest, err = decodeManifest(text); err != nil {
		return nil, err
	}
	for _, f := range b.Files {
		if err := in.verifyHeader(f); err != nil {
			return nil, err
		}
		b.offsets[f.Path] = in.offset
		if err := in.verifyContent(f); err != nil {
			return nil, fmt.Errorf("%s: %w", f.Path, err)
		}
	}
	return b, in.finish(b.sums(text))
}

// fill reads len(p) bytes. It reports an early end of the input as a truncated bundle.
func (r *reader) fill(p []byte) error {
	n, err := io.ReadFull(r.r, p)
	r.offset += int64(n)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return errors.New("the bundle is truncated")
	}
	return err
}

// manifest reads the manifest and its header.
func (r *reader) manifest() ([]byte, error) {
	head := make([]byte, blockSize)
	if err := r.fill(head); err != nil {
		return nil, fmt.Errorf("manifest: %w", err)
	}
	h := parseHeader(head)
	if h == nil || h.Name != manifestFile || h.Size < 0 {
		return nil, errors.New("not a bundle: it does not begin with " + manifestFile)
	}
	if h.Size > maxManifest {
		return nil, fmt.Errorf("manifest: %d bytes: want at most %d", h.Size, maxManifest)
	}
	if want, err := header(manifestFile, h.Size, 0o644); err != nil || !bytes.Equal(head, want) {
		return nil, errors.New("manifest: its header is not as kubeinit bundle create writes it")
	}
	text := make([]byte, h.Size)
	if err := r.fill(text); err != nil {
		return nil, fmt.Errorf("manifest: %w", err)
	}
	if err := r.padding(h.Size); err != nil {
		return nil, fmt.Errorf("manifest: %w", err)
	}
	return text, nil
}

// verifyHeader reads the next tar header, and checks that it is exactly the header for f.
func (r *reader) verifyHeader(f File) error {
	head := make([]byte, blockSize)
	if err := r.fill(head); err != nil {
		return fmt.Errorf("%s: %w", f.Path, err)
	}
	want, err := header(f.Path, f.Size, int64(f.Mode))
	if err != nil || bytes.Equal(head, want) {
		return err
	}
	// The header is wrong. Parse it only to say what differs.
	h := parseHeader(head)
	switch {
	case h == nil:
		return fmt.Errorf("expected %s, found an entry that is not a file", f.Path)
	case h.Name != f.Path:
		return fmt.Errorf("found %.120q, expected %s", h.Name, f.Path)
	case h.Typeflag != tar.TypeReg:
		return fmt.Errorf("%s is not a regular file", f.Path)
	case h.Size != f.Size:
		return fmt.Errorf("%s has %d bytes, but the manifest says %d", f.Path, h.Size, f.Size)
	}
	return fmt.Errorf("%s: its header is not as kubeinit bundle create writes it", f.Path)
}

// verifyContent reads the content and the padding of f, and compares the digest with the manifest.
func (r *reader) verifyContent(f File) error {
	sum := sha256.New()
	n, err := io.Copy(sum, io.LimitReader(r.r, f.Size))
	r.offset += n
	switch {
	case err != nil:
		return err
	case n < f.Size:
		return errors.New("the bundle is truncated")
	}
	if digest := hex.EncodeToString(sum.Sum(nil)); digest != f.SHA256 {
		return fmt.Errorf("sha256 is %s, but the manifest says %s", digest, f.SHA256)
	}
	return r.padding(f.Size)
}

// padding reads the zeros that fill the last block of a file.
func (r *reader) padding(size int64) error {
	p := make([]byte, padded(size)-size)
	if err := r.fill(p); err != nil {
		return err
	}
	if !bytes.Equal(p, make([]byte, len(p))) {
		return errors.New("unexpected data follows it")
	}
	return nil
}

// finish reads the last file and the end of the archive, and refuses trailing data. sums is the content that the last
// file, SHA256SUMS, must have.
func (r *reader) finish(sums []byte) error {
	var want bytes.Buffer
	if err := writeEntry(&want, sumsFile, int64(len(sums)), 0o644, bytes.NewReader(sums)); err != nil {
		return err
	}
	want.Write(make([]byte, endMarkerSize))
	p := make([]byte, want.Len())
	if err := r.fill(p); err != nil {
		return err
	}
	if !bytes.Equal(p, want.Bytes()) {
		if h := parseHeader(p[:blockSize]); h != nil && h.Name != sumsFile {
			return fmt.Errorf("%.120q is not in the manifest", h.Name)
		}
		return fmt.Errorf("%s does not match the manifest", sumsFile)
	}
	// The input must end here, so reading one more byte must fail with io.EOF.
	switch _, err := io.ReadFull(r.r, p[:1]); {
	case err == nil:
		return errors.New("unexpected data after the end of the archive")
	case !errors.Is(err, io.EOF):
		return err
	}
	return nil
}

// parseHeader parses a tar header, and returns nil if the block is not a header.
func parseHeader(head []byte) *tar.Header {
	h, err := tar.NewReader(bytes.NewReader(head)).Next()
	if err != nil {
		return nil
	}
	return h
}

// padded rounds a size up to whole blocks.
func padded(size int64) int64 { return (size + blockSize - 1) / blockSize * blockSize }

// replaceable returns an error unless a new bundle may overwrite the file old; it is an outfile.Guard. A new bundle may
// replace a file that begins with a bundle's manifest, even if the rest of that file is damaged.
func replaceable(old io.Reader) error {
	text, err := (&reader{r: old}).manifest()
	if err == nil {
		_, err = decodeManifest(text)
	}
	if err != nil {
		return errors.New("is not a bundle")
	}
	return nil
}
