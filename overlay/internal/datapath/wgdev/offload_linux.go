package wgdev

import (
	"errors"
	"fmt"
	"sync/atomic"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/offload"
)

// withOffloads turns off the disabled offloads of a TUN interface, on which wireguard-go has turned on all offloads. GSO
// is turned off in the kernel. GRO is done by wireguard-go's Write, so a groLimiter restricts it. withOffloads closes t
// if it fails.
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
	udpAlone bool        // UDP packets must not be coalesced
	allAlone atomic.Bool // no packet may be coalesced
}

// Write stops coalescing permanently once the kernel has refused a batch. That batch cannot be written
// again: wireguard-go has overwritten its packets.
func (g *groLimiter) Write(bufs [][]byte, offset int) (total int, last error) {
	for len(bufs) > 0 {
		count := g.batchLength(bufs, offset)
		n, err := g.Device.Write(bufs[:count], offset)
		if err != nil {
			last = err
			if count > 1 && errors.Is(err, unix.EINVAL) {
				g.allAlone.Store(true)
			}
		}
		total += n
		bufs = bufs[count:]
	}
	return total, last
}

// batchLength returns how many leading packets may be written in one call. If UDP must not be coalesced, a batch ends
// with its first UDP packet, which then has no other UDP packet to merge with.
func (g *groLimiter) batchLength(bufs [][]byte, offset int) int {
	if g.allAlone.Load() {
		return 1
	}
	if !g.udpAlone {
		return len(bufs)
	}
	for i, b := range bufs {
		if isUDPPacket(b[offset:]) {
			return i + 1
		}
	}
	return len(bufs)
}

// isUDPPacket reports whether UDP directly follows the IP header of a packet.
func isUDPPacket(b []byte) bool {
	const ipv4Protocol, ipv6NextHeader = 9, 6 // offsets in the headers
	if len(b) <= ipv4Protocol {
		return false
	}
	switch b[0] >> 4 {
	case 4:
		return b[ipv4Protocol] == unix.IPPROTO_UDP
	case 6:
		return b[ipv6NextHeader] == unix.IPPROTO_UDP
	}
	return false
}
