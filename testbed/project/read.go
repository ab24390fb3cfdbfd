package project

import (
	"archive/tar"
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
)

// Index describes the entries of a snapshot, by their paths.
type Index map[string]File

// File is a file, a directory or a symbolic link.
type File struct {
	Link       string // the target, if the entry is a symbolic link
	Executable bool
}

// ReadIndex describes a snapshot of at most maxSize bytes.
func ReadIndex(snapshot io.Reader, maxSize int64) (Index, error) {
	return read(snapshot, maxSize, func(*tar.Header, File, io.Reader) error { return nil })
}

// read checks each entry of a snapshot, which may come from another person, and passes the entry to use.
func read(snapshot io.Reader, maxSize int64, use func(h *tar.Header, f File, content io.Reader) error) (Index, error) {
	index := Index{}
	bytesLeft := maxSize
	r := tar.NewReader(bufio.NewReaderSize(snapshot, bufferSize))
	for {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return index, nil
		} else if err != nil {
			return nil, err
		}
		bytesLeft -= h.Size
		if bytesLeft < 0 || h.Size < 0 || len(index) == MaxFiles {
			return nil, fmt.Errorf("%w: want at most %d MiB and %d files", ErrTooLarge, maxSize>>20, MaxFiles)
		}
		_, isDuplicate := index[h.Name]
		// ValidPath accepts only UTF-8, but a file's name may have any bytes.
		isBelowRoot := fs.ValidPath(strings.ToValidUTF8(h.Name, "_")) && h.Name != "."
		if isDuplicate || !isBelowRoot {
			return nil, fmt.Errorf("the snapshot has %.100q twice, or that is no relative path", h.Name)
		}
		f, err := describe(h)
		if err != nil {
			return nil, err
		}
		index[h.Name] = f
		if err := use(h, f, r); err != nil {
			return nil, err
		}
	}
}

// describe returns the File for an entry. It refuses types that a snapshot must not have.
func describe(h *tar.Header) (File, error) {
	switch h.Typeflag {
	case tar.TypeDir:
		return File{}, nil
	case tar.TypeSymlink:
		return File{Link: h.Linkname}, nil
	case tar.TypeReg:
		return File{Executable: h.Mode&0o100 != 0}, nil
	}
	return File{}, fmt.Errorf("%.100q in the snapshot is no file, directory or symbolic link", h.Name)
}
