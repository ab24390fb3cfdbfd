package inputerr

import (
	"errors"
	"fmt"
)

// Code identifies a setting that the library cannot apply. meshd has a hint for each code, and the public API has no codes.
type Code int

// The codes.
const (
	NoCode         Code = iota
	KernelDatapath      // the kernel's WireGuard cannot be used
	Shaping             // the device or the data path cannot shape
	LeafDevice          // a leaf is configured with a TUN device
	ProxySetting        // HTTPS_PROXY is invalid or has wrong credentials
	NFTables            // the kernel lacks nftables, or refuses the rules
)

type codedError struct {
	error
	code Code
}

func (e *codedError) Unwrap() error { return e.error }

// Errorf is fmt.Errorf for an error with this code. The code is no part of the message.
func (c Code) Errorf(format string, args ...any) error {
	return &codedError{fmt.Errorf(format, args...), c}
}

// CodeOf returns the first code in the tree of err, or NoCode.
func CodeOf(err error) Code {
	if e, ok := errors.AsType[*codedError](err); ok {
		return e.code
	}
	return NoCode
}
