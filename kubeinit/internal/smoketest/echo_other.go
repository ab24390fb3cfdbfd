//go:build !linux

package smoketest

import "errors"

// openNetwork fails: smoke tests run on the nodes, which run Linux.
func openNetwork(bool) (network, error) { return nil, errors.ErrUnsupported }
