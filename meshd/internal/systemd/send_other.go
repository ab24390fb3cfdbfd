//go:build !linux

package systemd

import (
	"errors"
	"net"
	"os"
)

func sendFile(*net.UnixConn, string, *os.File) error { return errors.ErrUnsupported }

func isJournal(*os.File) bool { return false }
