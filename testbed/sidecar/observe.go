package sidecar

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// maxLog limits the copy of a container's output on the disk of its node.
const maxLog = 256 << 20

// captureOutput replaces the supervisor's standard output and error by a pipe, and starts copyOutput on that pipe. The program
// inherits the pipe, and other processes reach it as /proc/1/fd/1. flush points both descriptors back at the original
// standard output, and waits until all output has been copied.
func (s *supervisor) captureOutput() (flush func() error, err error) {
	original, err := unix.FcntlInt(1, unix.F_DUPFD_CLOEXEC, 3) // copies standard output to a free descriptor from 3 on
	if err != nil {
		return nil, err
	}
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	redirect := func(to int) error { return errors.Join(unix.Dup2(to, 1), unix.Dup2(to, 2)) }
	kubelet := os.NewFile(uintptr(original), "stdout")
	copied := make(chan struct{})
	go func() {
		defer close(copied)
		s.copyOutput(r, kubelet)
	}()
	flush = func() error {
		// The deadline is needed because a process outside the program's process group may keep the pipe open.
		err := errors.Join(r.SetReadDeadline(time.Now().Add(5*time.Second)), redirect(original))
		<-copied
		return errors.Join(err, r.Close(), kubelet.Close())
	}
	return flush, errors.Join(redirect(int(w.Fd())), w.Close())
}

// copyOutput passes the output from r on to the kubelet, and keeps a copy in CONTAINER.log that is never rotated.
// The copy stops at its first failure, or above maxLog, and the journal then gets one entry with the reason.
func (s *supervisor) copyOutput(r, kubelet *os.File) {
	log, failure := os.OpenFile(s.runPath(s.container+".log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if failure == nil {
		defer log.Close()
	}
	buffer := make([]byte, 64<<10)
	noted := false // the journal has the entry about failure
	for {
		n, err := r.Read(buffer)
		if err != nil {
			return
		}
		_, _ = kubelet.Write(buffer[:n]) // the results of the run depend only on the copy
		if failure == nil {
			_, failure = log.Write(buffer[:n])
		}
		size, _ := log.Seek(0, io.SeekCurrent) // the size matters only while the log works
		if failure == nil && size > maxLog {
			failure = fmt.Errorf("it exceeds %d MiB", maxLog>>20)
		}
		if failure != nil && !noted {
			noted = true
			s.note(Entry{Problem: "its log is incomplete: " + failure.Error()})
		}
	}
}

// shareOutputs makes the output files readable for the sidecar, which may run as another user. It ignores errors, because
// the sidecar lists the files that it cannot read in SkippedFile.
func (s *supervisor) shareOutputs() {
	_ = filepath.WalkDir(s.outputPath("."), func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return nil
		}
		var readable fs.FileMode
		switch {
		case d.IsDir():
			readable = 0o555
		case d.Type().IsRegular():
			readable = 0o444
		default:
			return nil
		}
		if info, err := d.Info(); err == nil {
			_ = os.Chmod(name, info.Mode()|readable)
		}
		return nil
	})
}
