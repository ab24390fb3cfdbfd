package backup

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/planetmesh/planetmesh/internal/system/atomicfile"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// ErrInTheWay says that a restore would overwrite files with other content.
var ErrInTheWay = errors.New("these files exist, and differ from the backup")

// Restore writes the files to the paths that they had. It overwrites nothing, and skips a file that has the right content
// already, so an interrupted restore can be repeated. The errors include ErrInTheWay and core.ErrStateInUse.
func (b *Backup) Restore() (err error) {
	unlock, err := core.OpenDir(b.State).Lock()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	var missing, last []File
	var inTheWay []string
	for _, f := range b.Files {
		switch present, err := os.ReadFile(f.Path); {
		case errors.Is(err, fs.ErrNotExist) && f.Path == filepath.Join(b.State, certificate):
			last = append(last, f) // so that no gateway starts with a part of its files
		case errors.Is(err, fs.ErrNotExist):
			missing = append(missing, f)
		case err != nil:
			return err
		case !bytes.Equal(present, f.Data):
			inTheWay = append(inTheWay, f.Path)
		}
	}
	if len(inTheWay) > 0 {
		const most = 8
		return fmt.Errorf("%w: %s", ErrInTheWay, textfmt.List(inTheWay, most))
	}
	for _, f := range append(missing, last...) {
		if err := os.MkdirAll(filepath.Dir(f.Path), 0o755); err != nil {
			return err
		}
		if err := atomicfile.WriteFunc(f.Path, f.Mode, atomicfile.Bytes(f.Data)); err != nil {
			return err
		}
	}
	return nil
}

// Outside returns the paths of the files that are not in the state directory.
func (b *Backup) Outside() (paths []string) {
	for _, f := range b.Files {
		if filepath.Dir(f.Path) != b.State {
			paths = append(paths, f.Path)
		}
	}
	return paths
}
