package fdset

import (
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// duplicate returns a non-blocking copy of a descriptor, with close-on-exec set.
func duplicate(fd int) (int, error) {
	copied, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	if err := unix.SetNonblock(copied, true); err != nil {
		return -1, errors.Join(err, unix.Close(copied))
	}
	return copied, nil
}

func release(fd int) { _ = unix.Close(fd) } // nothing is buffered

// PutData stores data in a file in memory (memfd_create), and keeps the descriptor of that file.
func (s *Set) PutData(name string, data []byte) error {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	if err != nil {
		return fmt.Errorf("create %s in memory: %w", name, err)
	}
	f := os.NewFile(uintptr(fd), name)
	_, err = f.Write(data)
	return errors.Join(err, s.PutConn(name, f), f.Close())
}

// TakeData removes the file of PutData and returns at most limit bytes of it, or os.ErrNotExist.
func (s *Set) TakeData(name string, limit int64) ([]byte, error) {
	fd, err := s.Get(name)
	if err != nil {
		return nil, err
	}
	s.Drop(name)
	f := os.NewFile(uintptr(fd), name)
	data, err := io.ReadAll(io.NewSectionReader(f, 0, limit))
	return data, errors.Join(err, f.Close())
}
