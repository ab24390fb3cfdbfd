package journal

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/containerd"
)

// spareEditedConfig reports whether a saved state is containerd's configuration, and must not be restored. kubeinit shares that
// file with the host, so a restore would lose the keys that the host has got since the installation.
//
// The first call for the file or its record decides for the whole rollback, because only the record tells the keys apart.
func (in *Intent) spareEditedConfig(ctx context.Context, b Before) (bool, error) {
	if b.Type != TypeFile || b.Name != containerd.File && b.Name != containerd.RecordFile {
		return false, nil
	}
	l := in.log
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.configEdited == nil {
		edited, err := l.readConfigEdited(ctx)
		if err != nil {
			return false, err
		}
		l.configEdited = &edited
		if edited {
			in.warn(l.host.Name() + " has added keys to " + containerd.File + " since the installation, so the original is not restored")
		}
	}
	return *l.configEdited && b.Name == containerd.File, nil
}

// readConfigEdited compares containerd's configuration with its oldest saved state. The caller holds mu.
func (l *Log) readConfigEdited(ctx context.Context) (_ bool, err error) {
	// read takes a missing file for an empty one, and collects other errors in the result err.
	read := func(name string) []byte {
		text, readErr := l.host.ReadFile(ctx, name)
		if !errors.Is(readErr, fs.ErrNotExist) {
			err = errors.Join(err, readErr)
		}
		return text
	}
	for _, tx := range l.transactions {
		i := slices.IndexFunc(tx.Before, func(b Before) bool { return b.Type == TypeFile && b.Name == containerd.File })
		if i < 0 || tx.State == Undone {
			continue
		}
		var original []byte
		switch b := tx.Before[i]; {
		case b.Copy != "":
			original = read(path.Join(BeforeDir, b.Copy))
		case b.Link != "": // kubeinit has replaced the link, and not changed its target
			original = read(resolve(b))
		}
		edited := containerd.Edited(original, read(containerd.File), read(containerd.RecordFile))
		return edited, err
	}
	return false, nil
}

// resolve returns the absolute target of a saved symbolic link.
func resolve(link Before) string {
	if path.IsAbs(link.Link) {
		return link.Link
	}
	return path.Join(path.Dir(link.Name), link.Link)
}
