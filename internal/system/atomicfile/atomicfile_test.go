package atomicfile

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"testing"
)

func TestFilesAreReplacedAsAWhole(t *testing.T) {
	file := filepath.Join(t.TempDir(), "out")
	if err := os.WriteFile(file, []byte("old"), 0o644); err != nil { // the replacement must not inherit this mode
		t.Fatal(err)
	}
	half := errors.New("half")
	if err := WriteFunc(file, 0o600, func(w io.Writer) error {
		_, err := io.WriteString(w, "ne")
		return errors.Join(err, half)
	}); !errors.Is(err, half) {
		t.Errorf("got %v", err)
	}
	if text, err := os.ReadFile(file); string(text) != "old" {
		t.Errorf("after a failed write: %q, %v", text, err)
	}
	if err := WriteFunc(file, 0o600, func(w io.Writer) error {
		_, err := io.WriteString(w, "new")
		return err
	}); err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(file)
	if err != nil || runtime.GOOS != "windows" && info.Mode() != 0o600 {
		t.Errorf("mode %v, %v", info.Mode(), err)
	}
	if all, err := os.ReadDir(filepath.Dir(file)); len(all) != 1 {
		t.Errorf("%d files, %v", len(all), err)
	}
}

func TestFailedRenameLeavesNoTemporaryFile(t *testing.T) {
	dir := t.TempDir()
	if err := os.MkdirAll(filepath.Join(dir, "out", "child"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := Write(filepath.Join(dir, "out"), nil, 0o600); err == nil {
		t.Error("a directory was replaced")
	}
	if all, err := os.ReadDir(dir); len(all) != 1 {
		t.Errorf("the directory holds %v, %v", all, err)
	}
}

func TestSoleWriterRemovesTheFileOfAKilledWriter(t *testing.T) {
	file := filepath.Join(t.TempDir(), "out")
	if err := errors.Join(os.WriteFile(file+".new", []byte("unfinished"), 0o600), WriteSole(file, []byte("new"), 0o600)); err != nil {
		t.Fatal(err)
	}
	text, _ := os.ReadFile(file)
	if all, err := os.ReadDir(filepath.Dir(file)); len(all) != 1 || string(text) != "new" {
		t.Errorf("the file holds %q, and the directory %v: %v", text, all, err)
	}
}
