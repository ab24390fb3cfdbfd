package image

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"
)

// changeset has an entry for each word: a file, or a symbolic link as NAME=TARGET.
func changeset(words string) io.Reader {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for word := range strings.FieldsSeq(words) {
		h := &tar.Header{Mode: 0o644}
		h.Name, h.Linkname, _ = strings.Cut(word, "=")
		if h.Linkname != "" {
			h.Typeflag = tar.TypeSymlink
		}
		_ = w.WriteHeader(h)
	}
	_ = w.Close()
	return &b
}

func TestLayersApplyWhiteoutsAndStayInTheirDirectory(t *testing.T) {
	outside := t.TempDir()
	root, err := os.OpenRoot(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	err = errors.Join(applyLayer(root, changeset("a/old /b/gone ./b/kept")), applyLayer(root, changeset("a/new a/.wh..wh..opq b/.wh.gone")))
	if got, _ := fs.Glob(root.FS(), "*/*"); err != nil || !slices.Equal(got, []string{"a/new", "b/kept"}) {
		t.Errorf("files %v: %v", got, err)
	}
	for _, words := range []string{"../file", "link=" + outside + " link/file", ".wh..."} {
		if applyLayer(root, changeset(words)) == nil {
			t.Errorf("%s was accepted", words)
		}
	}
}
