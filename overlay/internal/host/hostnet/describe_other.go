//go:build !linux

package hostnet

import "errors"

// Describe implements overlay.DescribeHost.
func Describe() (map[string]string, error) { return nil, errors.ErrUnsupported }
