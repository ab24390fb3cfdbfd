// Package tunif reads and writes a kernel TUN interface: it segments GSO packets, coalesces the packets of a flow, and
// drops a packet that cannot be read instead of ending the device.
//
// With offloads, each packet on the descriptor follows a virtio header. A GSO packet (generic segmentation offload) from
// the kernel has up to 64 KiB, and the reader cuts it into segments that fit the MTU. In the other direction, the writer
// coalesces segments into such a packet (generic receive offload, GRO). Both save system calls.
package tunif

import (
	"errors"
	"io/fs"
	"sync/atomic"
	"syscall"

	"golang.zx2c4.com/wireguard/tun"
)

// Device is a TUN interface of the kernel. Its Read counts and skips the packets that cannot be read. So the only
// errors of Read are tun.ErrTooManySegments and a failure of the interface itself.
type Device struct {
	tun.Device
	refused atomic.Uint64
}

// New takes over an interface that wireguard-go opened.
func New(t tun.Device) *Device { return &Device{Device: t} }

// Refused is how many packets could not be read. Safe for concurrent use.
func (d *Device) Refused() uint64 { return d.refused.Load() }

// Read implements tun.Device.
func (d *Device) Read(bufs [][]byte, sizes []int, offset int) (int, error) {
	for {
		n, err := d.Device.Read(bufs, sizes, offset)
		if err == nil || errors.Is(err, tun.ErrTooManySegments) || !isPacketError(err) {
			return n, err
		}
		d.refused.Add(1)
	}
}

// isPacketError reports whether a read error concerns only one packet, which has then left the queue, and not the
// interface. The kernel returns EINVAL for a packet that it cannot describe in a virtio header (tun_put_user in
// drivers/net/tun.c). wireguard-go returns an error of its own for a packet format that it does not know
// (handleVirtioRead in tun_linux.go).
func isPacketError(err error) bool {
	if errors.Is(err, fs.ErrClosed) {
		return false
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno == syscall.EINVAL
	}
	_, fromFile := errors.AsType[*fs.PathError](err)
	return !fromFile // An error that does not come from the file is wireguard-go's own.
}
