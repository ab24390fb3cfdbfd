//go:build !linux

package wgdev

import (
	"errors"
	"fmt"
	"runtime"

	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/support/fdset"
)

// openTUN is unsupported: this project configures only Linux hosts.
func openTUN(name string, mtu int) (tun.Device, error) { return openTUNFrom(nil, nil, name, mtu) }

func openTUNFrom(*fdset.Set, <-chan struct{}, string, int) (tun.Device, error) {
	return nil, fmt.Errorf("tun device on %s: %w; use the netstack device", runtime.GOOS, errors.ErrUnsupported)
}
