// Package errcode identifies the errors of the library for which meshd has a hint, but which are no part of the public API.
package errcode

import (
	"errors"
	"fmt"
)

// Code is the cause of an error.
type Code int

// The causes.
const (
	None           Code = iota
	KernelDatapath      // the kernel's WireGuard cannot be used
	Shaping             // the device or the data path cannot shape
	LeafDevice          // a leaf is configured with a TUN device
	ProxySetting        // HTTPS_PROXY is invalid or has wrong credentials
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

// Of returns the first code in the tree of err, or None.
func Of(err error) Code {
	if e, ok := errors.AsType[*codedError](err); ok {
		return e.code
	}
	return None
}
