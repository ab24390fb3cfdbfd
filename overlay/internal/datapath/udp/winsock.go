package udp

import (
	"errors"
	"syscall"
)

// winsockCodes has the POSIX errors of Winsock's codes (Microsoft Learn, "Windows Sockets Error Codes"). On Windows,
// package syscall has invented values for these errors, which no call returns. Other systems have no such high codes.
var winsockCodes = map[syscall.Errno]syscall.Errno{
	10013: syscall.EADDRINUSE,    // WSAEACCES: at a bind, another program has the port with exclusive access
	10047: syscall.EAFNOSUPPORT,  // WSAEAFNOSUPPORT
	10048: syscall.EADDRINUSE,    // WSAEADDRINUSE
	10049: syscall.EADDRNOTAVAIL, // WSAEADDRNOTAVAIL
}

// winsockError is an error of Winsock that also matches its POSIX error.
type winsockError struct {
	error
	posix syscall.Errno
}

func (e winsockError) Unwrap() []error { return []error{e.error, e.posix} }

// portableListenError makes an error of opening a socket match the same syscall.Errno on all systems.
func portableListenError(err error) error {
	code, _ := errors.AsType[syscall.Errno](err)
	if posix, ok := winsockCodes[code]; ok {
		return winsockError{err, posix}
	}
	return err
}
