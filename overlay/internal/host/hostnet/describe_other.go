//go:build !linux

package hostnet

import "errors"

// Describe implements core.DescribeHost.
func Describe() (map[string]string, error) { return nil, errors.ErrUnsupported }
