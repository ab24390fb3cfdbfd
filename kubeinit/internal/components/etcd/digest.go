package etcd

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"hash"
	"io"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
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

func newDigestWriter(w io.Writer) *digestWriter {
	return &digestWriter{w: w, all: sha256.New(), content: sha256.New()}
}

// CheckSnapshot reads a local snapshot and returns its size and digest. It fails if the file
// is not a snapshot or is damaged.
func CheckSnapshot(open func() (io.ReadCloser, error)) (action.Content, error) {
	r, err := open()
	if err != nil {
		return action.Content{}, err
	}
	defer r.Close()
	sum := newDigestWriter(io.Discard)
	size, err := io.Copy(sum, r)
	if err != nil {
		return action.Content{}, err
	}
	if err := sum.check(); err != nil {
		return action.Content{}, cli.Hint(err, "use a file written by kubeinit etcd snapshot or etcdctl snapshot save; a database copied from a data directory has no digest, and a file of kubeinit backup is for kubeinit restore")
	}
	return action.Content{SHA256: hex.EncodeToString(sum.all.Sum(nil)), Size: size, Open: open}, nil
}
