//go:build !linux

package wgfast

import (
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/offload"
)

// Only Linux has virtio headers. On other systems, all packets pass through the tun.Device.

func newFrameSource(d *Device) frameSource { return newDeviceSource(d) }

func newWriter(t tun.Device, _ offload.Disabled, d *drops) writer { return deviceWriter{t, d} }
