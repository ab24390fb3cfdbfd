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
	w            io.Writer
	all, content hash.Hash
	last         []byte // the trailing bytes, which may be the digest
}

// Write passes p on.
func (s *digestWriter) Write(p []byte) (int, error) {
	n, err := s.w.Write(p)
	s.all.Write(p[:n]) // a hash never fails
	s.last = append(s.last, p[:n]...)
	if more := len(s.last) - sha256.Size; more > 0 {
		s.content.Write(s.last[:more])
		s.last = append(s.last[:0], s.last[more:]...)
	}
	return n, err
}

// check compares the digest at the end.
func (s *digestWriter) check() error {
	if len(s.last) < sha256.Size || !bytes.Equal(s.last, s.content.Sum(nil)) {
		return errors.New("the snapshot is damaged: its trailing digest does not match its content")
	}
	return nil
}
