package project

import (
	"archive/tar"
	"io"
)

// Walk passes each entry of a snapshot of at most maxSize bytes to use.
func Walk(snapshot io.Reader, maxSize int64, use func(h *tar.Header, content io.Reader) error) error {
	_, err := read(snapshot, maxSize, func(h *tar.Header, _ File, content io.Reader) error { return use(h, content) })
	return err
}

// Edit changes an entry on its way into a tar archive. It returns the content, whose size it puts into the header,
// or nil to leave the entry out.
type Edit func(h *tar.Header, content io.Reader) (io.Reader, error)

// Write adds an entry to a tar archive, unless the Edit leaves it out. The entry's name gets a prefix.
func (edit Edit) Write(w *tar.Writer, prefix string, h tar.Header, content io.Reader) error {
	content, err := edit(&h, content)
	if err != nil || content == nil {
		return err
	}
	h.Name = prefix + h.Name
	if err := w.WriteHeader(&h); err != nil {
		return err
	}
	_, err = io.Copy(w, content)
	return err
}

// Rewrite copies a snapshot of at most maxSize bytes, and edits each entry.
func Rewrite(out io.Writer, snapshot io.Reader, maxSize int64, edit Edit) error {
	w := tar.NewWriter(out)
	err := Walk(snapshot, maxSize, func(h *tar.Header, content io.Reader) error {
		plain := tar.Header{Typeflag: h.Typeflag, Name: h.Name, Linkname: h.Linkname, Size: h.Size, Mode: h.Mode, ModTime: h.ModTime}
		return edit.Write(w, "", plain, content)
	})
	if err != nil {
		return err
	}
	return w.Close()
}
