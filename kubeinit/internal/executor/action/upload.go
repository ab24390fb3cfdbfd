package action

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Upload is a large file, such as a program or an archive of images, that is compared by its digest. It belongs to root.
type Upload struct {
	Path   string
	SHA256 string // in hexadecimal, lower case
	Size   int64
	// Mode are the permission bits; 0 means 0755, as for a program.
	Mode fs.FileMode
	// Open opens the content. It is called only if the file must change, and then twice: first to verify the digest, and
	// then to send the content.
	Open func() (io.ReadCloser, error)
	// SkipBackup saves no copy of the previous file, so a rollback removes the file. It is for files in kubeinit's own
	// directory that are named by their digest.
	SkipBackup bool
}

func (u Upload) mode() fs.FileMode {
	if u.Mode == 0 {
		return 0o755
	}
	return u.Mode
}

// String names the file.
func (u Upload) String() string { return "file " + u.Path }

// Observe compares digest, mode and owner.
func (u Upload) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	content := phase.Change{What: u.String(), To: fmt.Sprintf("%d bytes, sha256 %.16s…", u.Size, u.SHA256)}
	info, err := h.Stat(ctx, u.Path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return []phase.Change{content}, nil
	case err != nil:
		return nil, err
	case info.Mode&fs.ModeSymlink != 0:
		content.From = "symbolic link to " + info.Link
		return []phase.Change{content}, nil
	case !info.Mode.IsRegular():
		return nil, fmt.Errorf("%s: %s exists and is not a regular file (%v)", h.Name(), u.Path, info.Mode)
	}
	// The host computes the digest only if the size is right, because the file may be large.
	var changes []phase.Change
	if info.Size != u.Size {
		content.From = fmt.Sprintf("%d bytes", info.Size)
		changes = append(changes, content)
	} else if digest, err := host.Digest(ctx, h, u.Path); err != nil {
		return nil, err
	} else if digest != u.SHA256 {
		content.From = fmt.Sprintf("%d bytes, sha256 %.16s…", info.Size, digest)
		changes = append(changes, content)
	}
	const root = 0
	return append(changes, modeAndOwnerChanges(u.Path, info, u.mode(), root, root)...), nil
}

// Apply sends the file.
func (u Upload) Apply(ctx context.Context, h host.Host, _ func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	if err := u.check(); err != nil {
		return err
	}
	if u.SkipBackup {
		err = intent.Keep(ctx, journal.Before{Type: journal.TypeFile, Name: u.Path, Absent: true})
	} else {
		err = intent.KeepFile(ctx, u.Path)
	}
	if err != nil {
		return err
	}
	r, err := u.Open()
	if err != nil {
		return fmt.Errorf("open the content of %s: %w", u.Path, err)
	}
	defer r.Close()
	return h.Upload(ctx, u.Path, r, u.Size, u.mode())
}

// check verifies the local content before it is sent.
func (u Upload) check() error { return checkContent(u.Path, u.SHA256, u.Size, u.Open) }

// checkContent reads what open returns, and verifies its size and its SHA-256 digest. name is for error messages.
func checkContent(name, digest string, size int64, open func() (io.ReadCloser, error)) error {
	r, err := open()
	if err != nil {
		return fmt.Errorf("open the content of %s: %w", name, err)
	}
	defer r.Close()
	sum := sha256.New()
	n, err := io.Copy(sum, r)
	if err != nil {
		return fmt.Errorf("read the content of %s: %w", name, err)
	}
	if got := hex.EncodeToString(sum.Sum(nil)); n != size || got != digest {
		return fmt.Errorf("the content of %s has %d bytes and sha256 %s instead of %d and %s", name, n, got, size, digest)
	}
	return nil
}

// Verify inspects the host again.
func (u Upload) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, u) }

// Undo restores the file that was there, or its absence.
func (u Upload) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }

// Content is a file on the workstation that can be uploaded.
type Content struct {
	SHA256 string // in hexadecimal
	Size   int64
	Open   func() (io.ReadCloser, error)
}
