package wgdev

import (
	"errors"
	"fmt"
	"sync/atomic"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/offload"
)

// withOffloads turns offloads of a TUN interface off, of which wireguard-go has turned on all. It closes
// t if it fails.
func withOffloads(t tun.Device, disabled offload.Disabled) (tun.Device, error) {
	if disabled.TUNGSO {
		raw, err := t.File().SyscallConn()
		if err == nil {
			if e := raw.Control(func(fd uintptr) { err = unix.IoctlSetInt(int(fd), unix.TUNSETOFFLOAD, 0) }); e != nil {
				err = e
			}
		}
		if err != nil {
			return nil, errors.Join(fmt.Errorf("turn GSO off: %w", err), t.Close())
		}
	}
	g := &groLimiter{Device: t, udpAlone: disabled.TUNGROForUDP}
	g.allAlone.Store(disabled.TUNGRO)
	return g, nil
}

// groLimiter keeps wireguard-go from coalescing packets, by passing them to its Write one at a time.
// Package wgfast writes to the descriptor itself.
type groLimiter struct {
	tun.Device
	udpAlone bool
	allAlone atomic.Bool
}

// Write stops coalescing for good once the kernel has refused a batch. That batch cannot be written
// again: wireguard-go has overwritten its packets.
func (g *groLimiter) Write(bufs [][]byte, offset int) (total int, last error) {
	for len(bufs) > 0 {
		count := g.together(bufs, offset)
		n, err := g.Device.Write(bufs[:count], offset)
		if err != nil {
			last = err
			if count > 1 && errors.Is(err, unix.EINVAL) {
				g.allAlone.Store(true)
			}
		}
		total, bufs = total+n, bufs[count:]
	}
	return total, last
}

// together is how many packets, from the first on, may be written in one call.
func (g *groLimiter) together(bufs [][]byte, offset int) int {
	if g.allAlone.Load() {
		return 1
	}
	for i := 0; g.udpAlone && i < len(bufs); i++ {
		if b := bufs[i][offset:]; len(b) > 9 && (b[0]>>4 == 4 && b[9] == unix.IPPROTO_UDP || b[0]>>4 == 6 && b[6] == unix.IPPROTO_UDP) {
			return i + 1
		}
	}
	return len(bufs)
}
