package etcd

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"hash"
	"io"
)

// digestWriter checks an etcd snapshot while copying it. etcd appends the SHA-256 of the
// database, so a snapshot can be checked on its own.
type digestWriter struct {
	w       io.Writer
	all     hash.Hash // covers the whole snapshot
	content hash.Hash // covers the snapshot without last
	last    []byte    // the last sha256.Size bytes so far, which are the digest if the snapshot ends here
}

// Write writes p to the underlying writer, and updates both hashes.
func (s *digestWriter) Write(p []byte) (int, error) {
	n, err := s.w.Write(p)
	s.all.Write(p[:n]) // a hash never fails
	s.last = append(s.last, p[:n]...)
	if excess := len(s.last) - sha256.Size; excess > 0 {
		s.content.Write(s.last[:excess])
		s.last = append(s.last[:0], s.last[excess:]...)
	}
	return n, err
}

// check compares the trailing digest with the content. The caller must have written the whole snapshot.
func (s *digestWriter) check() error {
	if len(s.last) < sha256.Size || !bytes.Equal(s.last, s.content.Sum(nil)) {
		return errors.New("the snapshot is damaged: its trailing digest does not match its content")
	}
	return nil
}
