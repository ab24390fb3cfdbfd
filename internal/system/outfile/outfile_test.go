package outfile

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/planetmesh/planetmesh/internal/system/atomicfile"
)

func TestFileThatAppearsDuringTheWriteIsKept(t *testing.T) {
	file := filepath.Join(t.TempDir(), "out")
	err := Write(file, 0o600, Never, func(io.Writer) error { return os.WriteFile(file, []byte("only copy"), 0o600) })
	if text, _ := os.ReadFile(file); err == nil || string(text) != "only copy" {
		t.Errorf("the file holds %q: %v", text, err)
	}
}

func TestPipeIsWrittenAndNotReplaced(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	err = errors.Join(Write(Resolve(fmt.Sprint("/dev/fd/", w.Fd())), 0o600, Never, atomicfile.Bytes([]byte("plan"))), w.Close())
	if text, _ := io.ReadAll(r); err != nil || string(text) != "plan" {
		t.Errorf("the pipe holds %q: %v", text, err)
	}
}
