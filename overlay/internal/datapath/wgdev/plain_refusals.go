package wgdev

import (
	"encoding/binary"
	"maps"
	"strings"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tai64n"
)

// refusals learns from wireguard-go's log which packets wireguard-go has refused, because the library has no counters for that.
type refusals struct {
	source func(ipv6 bool) // called for a source outside the allowed IPs

	mu    sync.Mutex                 // guards stale
	stale map[*device.Peer]time.Time // the timestamp in each peer's last initiation that was refused as a replay
}

// Parts of wireguard-go's log messages.
const (
	logDisallowed = "disallowed source address" // device/receive.go, RoutineSequentialReceiver
	logReplay     = "handshake replay"          // device/noise-protocol.go, after the sender is authenticated
)

// tai64Epoch is the TAI64 label of the start of Unix time (tai64n/tai64n.go).
const tai64Epoch = 1<<62 + 10

func newRefusals(source func(ipv6 bool)) *refusals {
	if source == nil {
		source = func(bool) {}
	}
	return &refusals{source: source, stale: make(map[*device.Peer]time.Time)}
}

// wrapLogger returns a logger that inspects the messages on their way to l.
func (r *refusals) wrapLogger(l *device.Logger) *device.Logger {
	return &device.Logger{Errorf: l.Errorf, Verbosef: func(format string, args ...any) {
		switch {
		case strings.Contains(format, logDisallowed):
			r.source(strings.HasPrefix(format, "IPv6"))
		case strings.Contains(format, logReplay) && len(args) == 2:
			peer, _ := args[0].(*device.Peer)
			if stamp, ok := args[1].(tai64n.Timestamp); ok {
				seconds := int64(binary.BigEndian.Uint64(stamp[:8]) - tai64Epoch)
				nanoseconds := int64(binary.BigEndian.Uint32(stamp[8:]))
				r.mu.Lock()
				r.stale[peer] = time.Unix(seconds, nanoseconds)
				r.mu.Unlock()
			}
		}
		l.Verbosef(format, args...)
	}}
}

func (r *refusals) staleHandshake(peer *device.Peer) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stale[peer]
}

// keepOnly forgets the peers that were removed.
func (r *refusals) keepOnly(current map[*device.Peer]bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.stale, func(peer *device.Peer, _ time.Time) bool { return !current[peer] })
}
