package link

import "sync/atomic"

// Counters is a snapshot of the totals since Open. Every datagram that is refused or dropped is counted in exactly one of
// the fields below the first group.
type Counters struct {
	Probes        uint64 `json:"probes"`         // valid probes answered
	Replies       uint64 `json:"replies"`        // valid probe replies given to the handler
	Gossip        uint64 `json:"gossip"`         // valid gossip datagrams given to the handler
	Stream        uint64 `json:"stream"`         // stream carriers queued for the reader
	ProbesSent    uint64 `json:"probes_sent"`    // probes sent, without replies
	GossipSent    uint64 `json:"gossip_sent"`    // gossip datagrams sent
	StreamSent    uint64 `json:"stream_sent"`    // stream carriers sent
	ReceiveMarked uint64 `json:"receive_marked"` // packets marked with CE for their time in the receive buffer
	SendErrors    uint64 `json:"send_errors"`    // link datagrams and stream carriers that the socket refused
	ReceiveErrors uint64 `json:"receive_errors"` // failed reads from the socket

	Short      uint64 `json:"short"`       // shorter than its header
	Oversize   uint64 `json:"oversize"`    // longer than 1,232 bytes and no probe, in or out
	Type       uint64 `json:"type"`        // first byte unknown (checked after the tag)
	Version    uint64 `json:"version"`     // version other than ours (checked after the tag)
	Tag        uint64 `json:"tag"`         // wrong mesh tag
	UnknownKey uint64 `json:"unknown_key"` // unknown key ID, or a probe key on gossip, or a gossip key on a probe
	Seal       uint64 `json:"seal"`        // authentication failed
	Format     uint64 `json:"format"`      // decrypted, but not a probe or reply
	Replay     uint64 `json:"replay"`      // gossip counter seen before, or zero
	Challenge  uint64 `json:"challenge"`   // reply that answers no outstanding probe, according to the handler
	QueueFull  uint64 `json:"queue_full"`  // stream carrier dropped: the reader is too slow
	NoReader   uint64 `json:"no_reader"`   // stream carrier while the stream connection is closed
	NoHandler  uint64 `json:"no_handler"`  // reply or gossip before Handle
	NoDevice   uint64 `json:"no_device"`   // WireGuard packet while no device is open
	NoPath     uint64 `json:"no_path"`     // packet or gossip towards a peer without a path
	NoHop      uint64 `json:"no_hop"`      // packet of the kernel's WireGuard for which there is no socket on loopback
	Incomplete uint64 `json:"incomplete"`  // packet with a missing fragment

	PacketErrors      uint64 `json:"packet_errors"`       // WireGuard packets that the socket refused
	SendBufferFull    uint64 `json:"send_buffer_full"`    // packet of a sender without a queue, for a peer whose send buffer is full
	CongestionMark    uint64 `json:"congestion_mark"`     // packet with a CE mark that cannot be passed on
	ReceiveDelay      uint64 `json:"receive_delay"`       // packet that waited too long in the receive buffer
	ReceiveBufferFull uint64 `json:"receive_buffer_full"` // datagram, or coalesced batch, for which the receive buffer had no room
	TLSQueueFull      uint64 `json:"tls_queue_full"`      // probe, gossip or handshake for a TLS connection whose queue is full
	TLSRefused        uint64 `json:"tls_refused"`         // TLS connection above the limit of its address or its member

	Relayed      uint64 `json:"relayed"`       // relayed between other gateways
	RelayRefused uint64 `json:"relay_refused"` // to be relayed by, or delivered by, a gateway that is not a relay
	RelayLimited uint64 `json:"relay_limited"` // above the sender's relay limits
	RelayNoPath  uint64 `json:"relay_no_path"` // for a gateway to which this one has no direct path
}

// counters is the live form of Counters.
type counters struct {
	probes, replies, gossip, stream    atomic.Uint64
	probesSent, gossipSent, streamSent atomic.Uint64
	sendErrors, receiveErrors          atomic.Uint64
	short, oversize, typ, version, tag atomic.Uint64
	unknownKey, seal, format, replay   atomic.Uint64
	challenge, queueFull, noReader     atomic.Uint64
	noHandler, noDevice, noPath        atomic.Uint64
	noHop, incomplete                  atomic.Uint64
	packetErrors, sendBufferFull       atomic.Uint64
	congestionMark                     atomic.Uint64
	relayed, relayRefused              atomic.Uint64
	relayLimited, relayNoPath          atomic.Uint64
}

// Counters returns the totals so far. Safe for concurrent use.
func (p *Port) Counters() Counters {
	c := &p.counters
	var tlsQueueFull, tlsRefused uint64
	if p.tunnels != nil {
		tlsQueueFull = p.tunnels.Dropped()
		tlsRefused = p.tunnels.Refused()
	}
	buffer := p.sock.counters()
	return Counters{
		ReceiveDelay:      buffer.Delayed,
		ReceiveMarked:     buffer.Marked,
		ReceiveBufferFull: buffer.BufferFull,
		TLSQueueFull:      tlsQueueFull,
		TLSRefused:        tlsRefused,
		Probes:            c.probes.Load(),
		Replies:           c.replies.Load(),
		Gossip:            c.gossip.Load(),
		Stream:            c.stream.Load(),
		ProbesSent:        c.probesSent.Load(),
		GossipSent:        c.gossipSent.Load(),
		StreamSent:        c.streamSent.Load(),
		SendErrors:        c.sendErrors.Load(),
		ReceiveErrors:     c.receiveErrors.Load(),
		Short:             c.short.Load(),
		Oversize:          c.oversize.Load(),
		Type:              c.typ.Load(),
		Version:           c.version.Load(),
		Tag:               c.tag.Load(),
		UnknownKey:        c.unknownKey.Load(),
		Seal:              c.seal.Load(),
		Format:            c.format.Load(),
		Replay:            c.replay.Load(),
		Challenge:         c.challenge.Load(),
		QueueFull:         c.queueFull.Load(),
		NoReader:          c.noReader.Load(),
		NoHandler:         c.noHandler.Load(),
		NoDevice:          c.noDevice.Load(),
		NoPath:            c.noPath.Load(),
		NoHop:             c.noHop.Load(),
		Incomplete:        c.incomplete.Load(),
		PacketErrors:      c.packetErrors.Load(),
		SendBufferFull:    c.sendBufferFull.Load(),
		CongestionMark:    c.congestionMark.Load(),
		Relayed:           c.relayed.Load(),
		RelayRefused:      c.relayRefused.Load(),
		RelayLimited:      c.relayLimited.Load(),
		RelayNoPath:       c.relayNoPath.Load(),
	}
}
