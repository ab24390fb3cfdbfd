package wgfast

import (
	"bytes"
	"encoding/binary"
	"time"

	"golang.zx2c4.com/wireguard/conn"
)

// Handshake messages cost public-key work, so the socket readers leave them in a queue for a few workers. A worker makes
// the cheap checks first. Every initiation and response needs a valid mac1, which proves that the sender knows this
// device's public key. A long queue means that the device is under load. A message then also needs a valid mac2, which
// proves with a cookie that its source address is real, and must be within the rate limit of that address.

// The first three limits of the handshake queue are QueueHandshakeSize, UnderLoadQueueSize and UnderLoadAfterTime
// of wireguard-go (device/queueconstants_default.go, device/constants.go).
const (
	handshakeQueueSize  = 1024
	underLoadQueueSize  = handshakeQueueSize / 8
	underLoadDuration   = time.Second
	maxHandshakeWorkers = 4
)

// A peer ignores the response to an initiation that it has repeated meanwhile. Behind a standing queue, a slow device would
// therefore spend all its time on handshakes that never complete. So an initiation that has waited for staleInitiation
// is dropped, unless the queue has nearly drained, as after a single stall.
const (
	staleInitiation = time.Second
	drainedQueue    = 8
)

// queuedHandshake is a handshake message or cookie reply, with its source.
type queuedHandshake struct {
	message []byte
	from    conn.Endpoint
	arrived time.Duration // by Device.now
}

// enqueueHandshake passes a copy of a message to the handshake workers, so that transport messages do not wait for
// public-key work. It drops the message if the queue is full.
func (d *Device) enqueueHandshake(b []byte, from conn.Endpoint) {
	if len(d.handshakeQueue) == cap(d.handshakeQueue) { // saves the copy of a message that would be dropped
		d.drops.add(dropHandshakeQueue, 1)
		return
	}
	select {
	case d.handshakeQueue <- queuedHandshake{bytes.Clone(b), from, d.now()}:
	default:
		d.drops.add(dropHandshakeQueue, 1)
	}
}

// underLoad reports whether handshake messages need a valid mac2 (paper, section 5.3). The device is under load while
// the handshake queue is long, and for underLoadDuration afterwards.
func (d *Device) underLoad() bool {
	now := d.now()
	if len(d.handshakeQueue) >= underLoadQueueSize {
		d.underLoadUntil.Store(int64(now + underLoadDuration))
		return true
	}
	return int64(now) < d.underLoadUntil.Load()
}

// runHandshakeWorker handles handshake messages until the device is closed.
func (d *Device) runHandshakeWorker() {
	for h := range d.handshakeQueue {
		if typeOf(h.message) == typeCookie {
			d.handleCookieReply(h.message)
			continue
		}
		if d.isStale(h) {
			d.drops.add(dropHandshakeQueue, 1)
			continue
		}
		if !d.cookieChecker.validMAC1(h.message) {
			d.drops.add(dropHandshake, 1)
			continue
		}
		if d.underLoad() && !d.admitUnderLoad(h) {
			d.drops.add(dropHandshakeLoad, 1)
			continue
		}
		if !d.handleHandshake(h.message) {
			d.drops.add(dropHandshake, 1)
			continue
		}
		if d.underLoad() { // an accepted handshake does not count against the rate limit of its source address
			d.refunds.add(h.from.DstIP())
		}
	}
}

// isStale reports whether a message is an initiation whose response would come too late.
func (d *Device) isStale(h queuedHandshake) bool {
	return typeOf(h.message) == typeInitiation && len(d.handshakeQueue) >= drainedQueue && d.now()-h.arrived > staleInitiation
}

// handleCookieReply stores the cookie of a reply with the peer that owns the receiver index. It ignores an invalid reply.
func (d *Device) handleCookieReply(b []byte) {
	if p := d.indices.find(binary.LittleEndian.Uint32(b[cookieReceiver:])).peer; p != nil {
		p.mu.Lock()
		p.cookie.consumeReply(b, &p.keys.public)
		p.mu.Unlock()
	}
}

// handleHandshake processes an initiation or a response, and reports whether the message was accepted.
func (d *Device) handleHandshake(b []byte) bool {
	if typeOf(b) == typeResponse {
		receiver := binary.LittleEndian.Uint32(b[responseReceiver:])
		p := d.indices.find(receiver).peer
		return p != nil && p.handleResponse(b, receiver, binary.LittleEndian.Uint32(b[handshakeSender:]))
	}
	handshake, ok := d.identity.consumeInitiation(b)
	if !ok {
		return false
	}
	p := d.configuredPeer(handshake.public)
	if p == nil {
		d.reportInitiation(handshake.public)
		return false
	}
	return p.handleInitiation(handshake, len(b))
}

// admitUnderLoad reports whether a message may be processed under load. A sender without a valid cookie gets a
// cookie reply (paper, section 5.3). A sender with a valid cookie needs a token: either a refund, which an earlier
// accepted handshake from its address has earned, or a token of the rate limiter.
func (d *Device) admitUnderLoad(h queuedHandshake) bool {
	address := h.from.DstToBytes()
	if !d.cookieChecker.validMAC2(h.message, address) {
		_ = d.bind.Send([][]byte{d.cookieChecker.createReply(h.message, address)}, h.from) // the sender retransmits if the reply is lost
		return false
	}
	return d.refunds.take(h.from.DstIP()) || d.limiter.Allow(h.from.DstIP())
}
