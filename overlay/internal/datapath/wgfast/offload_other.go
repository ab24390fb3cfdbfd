//go:build !linux

package wgfast

import (
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/offload"
)

// Elsewhere packets come and go as the library has them.

func newWriter(t tun.Device, _ offload.Disabled, d *drops) writer { return libraryWriter{t, d} }
