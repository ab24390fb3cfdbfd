package hosttest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"strings"
	"syscall"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

func (f *Fake) fileError(op, name string, err error) error {
	return fmt.Errorf("%s: %w", f.name, &fs.PathError{Op: op, Path: name, Err: err})
}

// ReadFile reads a file, and follows symbolic links.
func (f *Fake) ReadFile(ctx context.Context, name string) ([]byte, error) {
	if err := f.beginFileOp(ctx, "read", name); err != nil {
		return nil, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	at := name
	for range 40 { // as many as Linux follows
		file, ok := f.files[at]
		switch {
		case !ok:
			return nil, f.fileError("read", name, fs.ErrNotExist)
		case file.info.Mode&fs.ModeSymlink != 0:
			if path.IsAbs(file.info.Link) {
				at = path.Clean(file.info.Link)
			} else {
				at = path.Join(path.Dir(at), file.info.Link)
			}
		case file.info.Mode.IsDir():
			return nil, f.fileError("read", name, syscall.EISDIR)
		case len(file.data) > host.MaxFileSize:
			return nil, f.fileError("read", name, fmt.Errorf("larger than %d bytes", host.MaxFileSize))
		default:
			return bytes.Clone(file.data), nil
		}
	}
	return nil, f.fileError("read", name, fs.ErrNotExist)
}

// beginFileOp is begin for an operation on a file. It validates the path first.
func (f *Fake) beginFileOp(ctx context.Context, op, name string) error {
	if err := host.CheckPath(f, op, name); err != nil {
		return err
	}
	return f.begin(ctx, op, name)
}

// Stat describes a file.
func (f *Fake) Stat(ctx context.Context, name string) (host.Info, error) {
	if err := f.beginFileOp(ctx, "stat", name); err != nil {
		return host.Info{}, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	file, ok := f.files[name]
	if !ok {
		return host.Info{}, f.fileError("stat", name, fs.ErrNotExist)
	}
	return file.info, nil
}

// WriteFile replaces a file.
func (f *Fake) WriteFile(ctx context.Context, name string, data []byte, mode fs.FileMode) error {
	return f.Upload(ctx, name, bytes.NewReader(data), int64(len(data)), mode)
}

// Upload replaces a file with the content of r, which must have exactly size bytes.
func (f *Fake) Upload(ctx context.Context, name string, r io.Reader, size int64, mode fs.FileMode) error {
	if err := f.beginFileOp(ctx, "write", name); err != nil {
		return err
	}
	data, err := io.ReadAll(r)
	if err != nil {
		return f.fileError("write", name, err)
	}
	if int64(len(data)) != size {
		return f.fileError("write", name, fmt.Errorf("%d bytes came instead of %d", len(data), size))
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.files[name].info.Mode.IsDir() {
		return f.fileError("write", name, syscall.EISDIR)
	}
	if !f.mkdir(path.Dir(name)) {
		return f.fileError("write", name, syscall.ENOTDIR)
	}
	f.files[name] = fakeFile{data, host.Info{Mode: mode & (fs.ModePerm | fs.ModeSetuid | fs.ModeSetgid | fs.ModeSticky), Size: size}}
	return nil
}

// mkdir creates a directory and its parents. It reports false if one of these paths exists and is not a directory.
func (f *Fake) mkdir(name string) bool {
	for ; ; name = path.Dir(name) {
		if file, ok := f.files[name]; ok {
			return file.info.Mode.IsDir()
		}
		f.files[name] = fakeFile{info: host.Info{Mode: fs.ModeDir | 0o755}}
		if name == "/" {
			return true
		}
	}
}

// Remove removes a file, symbolic link or empty directory.
func (f *Fake) Remove(ctx context.Context, name string) error {
	if err := f.beginFileOp(ctx, "remove", name); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for other := range maps.Keys(f.files) {
		if strings.HasPrefix(other, name+"/") {
			return f.fileError("remove", name, syscall.ENOTEMPTY)
		}
	}
	delete(f.files, name)
	return nil
}
