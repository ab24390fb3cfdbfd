//go:build !linux

package wgdev

import (
	"errors"
	"fmt"
	"io"
	"runtime"
)

// listenUAPI is unsupported: wg(8) uses other mechanisms on other platforms.
func listenUAPI(string, string, func(io.Writer) error) (*uapiServer, error) {
	return nil, fmt.Errorf("control socket on %s: %w", runtime.GOOS, errors.ErrUnsupported)
}
