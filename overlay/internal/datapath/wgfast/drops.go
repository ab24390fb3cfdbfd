package wgfast

import "sync/atomic"

// dropReason says why the device dropped a packet.
type dropReason int

const (
	dropMalformed      dropReason = iota // no WireGuard message
	dropUnknownSession                   // transport message for a session that does not exist, or has expired
	dropAuthentication                   // transport message that does not decrypt
	dropReplay                           // seen before, or behind the replay window
	dropInvalidPacket                    // the plaintext is no IP packet, or is cut off
	dropSource                           // the source address is not one of the peer
	dropCongestionMark                   // CE outside, and the packet inside is not ECN-capable
	dropInterfaceWrite                   // the interface refused it
	dropHandshakeQueue                   // too many handshake messages wait
	dropHandshakeLoad                    // under load: no cookie, or above the rate limit
	dropHandshake                        // handshake message that is not authentic, not expected or a replay
	offloadRefused                       // no drop: the interface refused it coalesced, and it was written again alone
	dropReasons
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

// drops counts packets by dropReason. Safe for concurrent use; a nil one counts nothing.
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
