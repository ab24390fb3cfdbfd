package bundle

import (
	"archive/tar"
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"
)

// Source is a file that goes into a bundle.
type Source struct {
	Kind Kind
	Name string // without a folder
	// Open opens the content. It is called two or three times, and must return the same content each time.
	Open func() (io.ReadCloser, error)
}

// Write writes a bundle and returns its manifest. about supplies the versions and the architecture. The order of the
// sources does not matter. Write checks all sources before it writes; after a later error, the data written to w is
// unusable.
//
// The manifest comes first in a bundle and has the digest of every file. Write therefore makes two passes over the
// sources: the first pass builds the manifest, and the second pass copies the contents.
func Write(w io.Writer, about Manifest, sources []Source) (Manifest, error) {
	about.Format = formatVersion
	about.Files = make([]File, len(sources))
	open := map[string]func() (io.ReadCloser, error){}
	for i, s := range sources {
		f, err := s.describe(about.Arch)
		if err != nil {
			return Manifest{}, fmt.Errorf("%s %s: %w", s.Kind, s.Name, err)
		}
		about.Files[i] = f
		open[f.Path] = s.Open
	}
	slices.SortFunc(about.Files, func(a, b File) int { return cmp.Compare(a.Path, b.Path) })
	if err := about.check(); err != nil {
		return Manifest{}, err
	}
	text, err := about.encode()
	if err != nil {
		return Manifest{}, err
	}
	if len(text) > maxManifest {
		return Manifest{}, fmt.Errorf("manifest: %d bytes: want at most %d", len(text), maxManifest)
	}
	if err := writeEntry(w, manifestFile, int64(len(text)), 0o644, bytes.NewReader(text)); err != nil {
		return Manifest{}, err
	}
	for _, f := range about.Files {
		if err := f.write(w, open[f.Path]); err != nil {
			return Manifest{}, fmt.Errorf("%s: %w", f.Path, err)
		}
	}
	sums := about.sums(text)
	if err := writeEntry(w, sumsFile, int64(len(sums)), 0o644, bytes.NewReader(sums)); err != nil {
		return Manifest{}, err
	}
	_, err = w.Write(make([]byte, endMarkerSize))
	return about, err
}

// describe reads a file and returns its entry for the manifest.
func (s Source) describe(arch string) (File, error) {
	t, known := kinds[s.Kind]
	if !known {
		return File{}, fmt.Errorf("unknown kind %q", s.Kind)
	}
	r, err := s.Open()
	if err != nil {
		return File{}, err
	}
	defer r.Close()
	sum := sha256.New()
	f := File{Path: t.folder + s.Name, Kind: s.Kind, Mode: t.mode}
	if f.Size, err = io.Copy(sum, r); err != nil {
		return File{}, err
	}
	f.SHA256 = hex.EncodeToString(sum.Sum(nil))
	if s.Kind != Image {
		return f, nil
	}
	// Read an image archive a second time, for the names of its images.
	again, err := s.Open()
	if err != nil {
		return File{}, err
	}
	defer again.Close()
	f.Images, err = archiveImages(again, arch)
	return f, err
}

// write writes the header and the content of a file. It fails if the content has changed since describe read it.
func (f File) write(w io.Writer, open func() (io.ReadCloser, error)) error {
	r, err := open()
	if err != nil {
		return err
	}
	defer r.Close()
	sum := sha256.New()
	if err := writeEntry(w, f.Path, f.Size, int64(f.Mode), io.TeeReader(r, sum)); err != nil {
		return err
	}
	if hex.EncodeToString(sum.Sum(nil)) != f.SHA256 {
		return errors.New("another process is changing the file")
	}
	return nil
}

// writeEntry writes one tar entry: a header, size bytes of r, and the padding.
func writeEntry(w io.Writer, name string, size, mode int64, r io.Reader) error {
	head, err := header(name, size, mode)
	if err != nil {
		return err
	}
	if _, err := w.Write(head); err != nil {
		return err
	}
	n, err := io.Copy(w, io.LimitReader(r, size))
	if err != nil {
		return err
	}
	if n < size {
		return errors.New("another process is changing the file")
	}
	_, err = w.Write(make([]byte, padded(size)-size))
	return err
}

// header returns the tar header for a file. The reader accepts no other header for that file.
func header(name string, size, mode int64) ([]byte, error) {
	var b bytes.Buffer
	err := tar.NewWriter(&b).WriteHeader(&tar.Header{
		Typeflag: tar.TypeReg, Name: name, Size: size, Mode: mode, ModTime: time.Unix(0, 0), Format: tar.FormatUSTAR,
	})
	if err != nil {
		return nil, err
	}
	return b.Bytes(), nil
}
