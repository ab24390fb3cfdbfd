package wgfast

import (
	"bytes"
	"encoding/binary"
	"time"

	"golang.zx2c4.com/wireguard/conn"
)

// Handshake messages wait here: QueueHandshakeSize, UnderLoadQueueSize and
// UnderLoadAfterTime of wireguard-go (device/queueconstants_default.go,
// device/constants.go).
const (
	maxCalls     = 1024
	loadedCalls  = maxCalls / 8
	loadedFor    = time.Second
	maxAnswerers = 4
)

// call is a handshake message and where it came from.
type call struct {
	b    []byte
	from conn.Endpoint
}

// queue keeps a handshake message for answer, which takes longer than others may
// wait. If there are too many it is lost.
func (d *Device) queue(b []byte, from conn.Endpoint) {
	if len(d.calls) == cap(d.calls) {
		d.drops.add(dropHandshakeQueue, 1)
		return
	}
	select {
	case d.calls <- call{bytes.Clone(b), from}:
	default:
		d.drops.add(dropHandshakeQueue, 1)
	}
}

// underLoad reports whether senders must show that they are where they say.
func (d *Device) underLoad() bool {
	now := d.now()
	if len(d.calls) >= loadedCalls {
		d.loaded.Store(int64(now + loadedFor))
		return true
	}
	return int64(now) < d.loaded.Load()
}

// answer handles handshake messages until the device is closed.
func (d *Device) answer() {
	for c := range d.calls {
		if typeOf(c.b) == typeCookie {
			if p := d.index.find(binary.LittleEndian.Uint32(c.b[4:])).peer; p != nil {
				p.mu.Lock()
				p.jar.take(c.b, &p.relation.public)
				p.mu.Unlock()
			}
			continue
		}
		switch {
		case !d.guard.meant(c.b):
			d.drops.add(dropHandshake, 1)
		case d.underLoad() && !d.admitUnderLoad(c):
			d.drops.add(dropHandshakeLoad, 1)
		case !d.handshake(c.b):
			d.drops.add(dropHandshake, 1)
		}
	}
}

// handshake handles an initiation or a response, and reports whether it was accepted.
func (d *Device) handshake(b []byte) bool {
	if typeOf(b) == typeResponse {
		receiver := binary.LittleEndian.Uint32(b[8:])
		p := d.index.find(receiver).peer
		return p != nil && p.answered(b, receiver, binary.LittleEndian.Uint32(b[4:]))
	}
	who, ok := d.identity.consumeInitiation(b)
	if !ok {
		return false
	}
	p := d.configuredPeer(who.public)
	return p != nil && p.called(who, len(b))
}

// admitUnderLoad reports whether a message may be answered under load. A sender without a cookie gets
// one (paper, section 5.3).
func (d *Device) admitUnderLoad(c call) bool {
	address := c.from.DstToBytes()
	if !d.guard.reachable(c.b, address) {
		_ = d.bind.Send([][]byte{d.guard.reply(c.b, address)}, c.from) // like any other loss
		return false
	}
	return d.limiter.Allow(c.from.DstIP())
}
