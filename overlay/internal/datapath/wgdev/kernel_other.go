//go:build !linux

package wgdev

import (
	"errors"
	"fmt"
	"runtime"
)

func openKernel(Config, KernelConfig, int) (KernelDevice, error) {
	return nil, fmt.Errorf("kernel device on %s: %w", runtime.GOOS, errors.ErrUnsupported)
}
