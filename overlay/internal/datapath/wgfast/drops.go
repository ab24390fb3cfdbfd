package wgfast

import "sync/atomic"

// dropReason says why the device dropped a packet.
type dropReason int

const (
	dropMalformed      dropReason = iota // the datagram is not a WireGuard message
	dropUnknownSession                   // transport message for a session that does not exist, or has expired
	dropAuthentication                   // transport message that does not decrypt
	dropReplay                           // the counter was seen before, or is behind the replay window
	dropInvalidPacket                    // the plaintext is not an IP packet, or is truncated
	dropSource                           // the source address is not in the peer's allowed IPs
	dropCongestionMark                   // the outer header has CE, and the packet is not ECN-capable
	dropInterfaceWrite                   // the interface refused the packet
	dropHandshakeQueue                   // the handshake queue is full, or an initiation has waited in it for too long
	dropHandshakeLoad                    // under load: no cookie, or above the rate limit
	dropHandshake                        // handshake message that is not authentic, not expected or a replay
	offloadRefused                       // not a drop: the interface refused a coalesced packet, so its segments were written singly
	dropReasons                          // the number of reasons
)

// dropNames are the keys of Device.Drops. They are counter names, which must not change.
var dropNames = [dropReasons]string{
	dropMalformed:      "malformed",
	dropUnknownSession: "unknown_session",
	dropAuthentication: "authentication",
	dropReplay:         "replay",
	dropInvalidPacket:  "invalid_packet",
	dropSource:         "source_not_allowed",
	dropCongestionMark: "congestion_mark",
	dropInterfaceWrite: "interface_write",
	dropHandshakeQueue: "handshake_queue_full",
	dropHandshakeLoad:  "handshake_under_load",
	dropHandshake:      "handshake_invalid",
	offloadRefused:     "offload_refused",
}

// drops counts packets by dropReason. It is safe for concurrent use. A nil pointer counts nothing.
type drops [dropReasons]atomic.Uint64

func (d *drops) add(reason dropReason, packets int) {
	if d != nil {
		d[reason].Add(uint64(packets))
	}
}

// Drops returns how many packets the device has dropped, by reason.
func (d *Device) Drops() map[string]uint64 {
	out := make(map[string]uint64, dropReasons)
	for reason, name := range dropNames {
		out[name] = d.drops[reason].Load()
	}
	return out
}
