package outfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/planetmesh/planetmesh/internal/system/atomicfile"
)

// Edit changes a configuration file atomically, if the file still has the content before. The file keeps its mode, its
// owner and a symbolic link to it. A missing file counts as empty.
func Edit(name string, before, after []byte) error {
	name = Resolve(name)
	info, err := os.Stat(name)
	if errors.Is(err, fs.ErrNotExist) && len(before) == 0 {
		return errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), Create(name, after, 0o644))
	}
	if err != nil {
		return err
	}
	temporary, err := os.CreateTemp(filepath.Dir(name), "."+filepath.Base(name)+"-")
	if err != nil {
		return err
	}
	err = atomicfile.Stage(temporary, func(out io.Writer) error {
		_, err := out.Write(after)
		return errors.Join(err, copyOwner(temporary, info), temporary.Chmod(info.Mode()), checkContent(name, before))
	})
	if err != nil {
		return err
	}
	return atomicfile.Commit(temporary.Name(), name)
}

func checkContent(name string, want []byte) error {
	content, err := os.ReadFile(name)
	if err == nil && !bytes.Equal(content, want) {
		return fmt.Errorf("another program has changed %s meanwhile; repeat the command", name)
	}
	return err
}
