package results

import (
	"archive/tar"
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"unicode"
)

// Limits for what is collected from one pod in one run.
const (
	MaxPodSize  = 1 << 30  // bytes of logs and output files
	maxPodFiles = 10_000   // files and directories
	maxParsed   = 64 << 20 // bytes of a file that Read returns
)

// Files is a directory for files from an untrusted source: the pods. It confines their names and limits their total size.
// A file is either streamed in parts with WriteAt, or written as a whole with Create, which may replace a streamed file.
type Files struct {
	Path string // for messages

	root     *os.Root
	dir      string           // the path below root
	left     int64            // how many more bytes may be written
	streamed map[string]int64 // the size of each file that WriteAt has written, and that Create has not replaced
}

// Pod returns the directory of a pod, which has a limit of its own. Different pods may be written to at the same time.
func (f *Files) Pod(name string) (*Files, error) {
	if !validName(name) || strings.Contains(name, "/") {
		return nil, fmt.Errorf("invalid name of a pod: %.100q", name)
	}
	dir := path.Join("pods", name)
	return &Files{Path: path.Join(f.Path, dir), root: f.root, dir: path.Join(f.dir, dir), left: MaxPodSize}, nil
}

// validName accepts a relative path that stays below its directory on every system that may unpack the archive.
func validName(name string) bool {
	isUnsafe := func(r rune) bool { return r == '\\' || unicode.IsControl(r) }
	return fs.ValidPath(name) && name != "." && len(name) <= 512 && !strings.ContainsFunc(name, isUnsafe)
}

// ErrTooLarge says that a pod has reached MaxPodSize.
var ErrTooLarge = fmt.Errorf("logs and output files exceed %d MiB for one pod", MaxPodSize>>20)

// open opens a file for writing with further flags, and creates the file and its directories if necessary.
func (f *Files) open(name string, flags int) (*os.File, error) {
	if !validName(name) {
		return nil, fmt.Errorf("invalid name of a file: %.100q", name)
	}
	name = path.Join(f.dir, name)
	if err := f.root.MkdirAll(path.Dir(name), 0o755); err != nil {
		return nil, err
	}
	return f.root.OpenFile(name, os.O_WRONLY|os.O_CREATE|flags, 0o644)
}

// Create writes a whole file. The file must not exist, unless WriteAt has written it. Such a streamed file is overwritten
// in place, so that the streamed bytes beyond the new content remain if the copy fails.
func (f *Files) Create(name string, content io.Reader) error {
	size, streamed := f.streamed[name]
	flags := os.O_EXCL
	if streamed {
		flags = 0
	}
	out, err := f.open(name, flags)
	if err != nil {
		return err
	}
	delete(f.streamed, name)
	// The new content replaces the streamed bytes, so it may use their part of the limit too.
	n, err := io.Copy(out, io.LimitReader(content, f.left+size+1)) // one byte more shows that the content is too large
	f.left += size - n
	if f.left < 0 {
		err = ErrTooLarge
	} else if err == nil {
		err = out.Truncate(n)
	}
	return cmp.Or(err, out.Sync(), out.Close())
}

// WriteAt writes data to a file at an offset, which is at most the file's size. An offset of 0 replaces the whole file.
func (f *Files) WriteAt(name string, data []byte, offset int64) error {
	size := offset + int64(len(data))
	if size-f.streamed[name] > f.left {
		return ErrTooLarge
	}
	flags := 0
	if offset == 0 {
		flags = os.O_TRUNC
	}
	out, err := f.open(name, flags)
	if err != nil {
		return err
	}
	if f.streamed == nil {
		f.streamed = map[string]int64{}
	}
	f.left += f.streamed[name] - size
	f.streamed[name] = size
	_, err = out.WriteAt(data, offset)
	return cmp.Or(err, out.Close())
}

// Append adds to a file that WriteAt or Append has begun, or begins it.
func (f *Files) Append(name string, data []byte) error {
	return f.WriteAt(name, data, f.streamed[name])
}

// Streamed reports whether WriteAt, and not Create, has last written a file.
func (f *Files) Streamed(name string) bool { return f.streamed[name] > 0 }

// Checksum returns the CRC of the first size bytes of a file, or of as many of those bytes as can be read.
func (f *Files) Checksum(name string, size int64) uint32 {
	sum := crc32.NewIEEE()
	if in, err := f.root.Open(path.Join(f.dir, name)); err == nil {
		defer in.Close()
		_, _ = io.CopyN(sum, in, size)
	}
	return sum.Sum32()
}

// Sync puts the files of WriteAt on disk.
func (f *Files) Sync() (err error) {
	for name := range f.streamed {
		out, openErr := f.open(name, 0)
		err = errors.Join(err, openErr)
		if openErr == nil {
			err = errors.Join(err, out.Sync(), out.Close())
		}
	}
	return err
}

// Extract unpacks a tar archive of regular files into a subdirectory.
func (f *Files) Extract(dir string, archive io.Reader) error {
	entries := map[string]bool{} // the files so far and their directories, for maxPodFiles
	for r := tar.NewReader(archive); ; {
		h, err := r.Next()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		case h.Typeflag != tar.TypeReg || !validName(h.Name):
			return fmt.Errorf("%.100q is not a regular file with a relative name", h.Name)
		case h.Size > f.left+f.streamed[dir+"/"+h.Name]: // the file replaces its streamed copy, if there is any
			return ErrTooLarge
		}
		for name := h.Name; name != "."; name = path.Dir(name) {
			entries[name] = true
		}
		if len(entries) > maxPodFiles {
			return fmt.Errorf("more than %d output files and directories", maxPodFiles)
		}
		if err := f.Create(dir+"/"+h.Name, r); err != nil {
			return err
		}
	}
}

// Read returns the content of a file, and nothing if it does not exist.
func (f *Files) Read(name string) ([]byte, error) {
	name = path.Join(f.dir, name)
	info, err := f.root.Stat(name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err == nil && info.Size() > maxParsed:
		return nil, fmt.Errorf("larger than %d MiB", maxParsed>>20)
	}
	return f.root.ReadFile(name)
}
