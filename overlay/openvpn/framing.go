package openvpn

import "strconv"

// Framing is the compression framing that both sides are configured with. With a compression option, OpenVPN marks each
// payload as compressed or not compressed, and the option determines the marker. The two sides therefore need the same
// framing even if neither side compresses. This package never compresses, but it decompresses the peer's packets.
type Framing uint8

const (
	// FramingNone is the zero value: no compression option at the peer.
	FramingNone Framing = iota
	// FramingLZO matches comp-lzo and compress lzo; compressed packets are accepted.
	FramingLZO
	// FramingStub matches compress and compress stub.
	FramingStub
	// FramingStubV2 matches compress stub-v2.
	FramingStubV2
	// FramingLZ4 matches compress lz4; compressed packets are accepted.
	FramingLZ4
	// FramingLZ4V2 matches compress lz4-v2; compressed packets are accepted.
	FramingLZ4V2
	framingCount
)

// String returns the OpenVPN option that the framing matches.
func (f Framing) String() string {
	switch f {
	case FramingNone:
		return "none"
	case FramingLZO:
		return "lzo"
	case FramingStub:
		return "stub"
	case FramingStubV2:
		return "stub-v2"
	case FramingLZ4:
		return "lz4"
	case FramingLZ4V2:
		return "lz4-v2"
	}
	return "Framing(" + strconv.Itoa(int(f)) + ")"
}

// The markers at the start of framed payloads. In version 2, frameV2 is followed by frameV2Plain or frameV2LZ4.
const (
	frameLZO      = 0x66
	frameLZ4Swap  = 0x69
	framePlain    = 0xfa
	framePlainSwp = 0xfb // the packet's first byte stands at its end
	frameV2       = 0x50
	frameV2Plain  = 0x00
	frameV2LZ4    = 0x01
)

// firstVersion reports whether the framing is of version 1, which adds a byte to every payload. Version 2 marks only
// payloads that are compressed or that begin with frameV2.
func (f Framing) firstVersion() bool {
	return f == FramingLZO || f == FramingStub || f == FramingLZ4
}

// frame adds the bytes that mark a payload as not compressed.
func (f Framing) frame(p *plaintext) {
	switch f {
	case FramingLZO:
		p.pushHead(framePlain)
	case FramingStub, FramingLZ4:
		// The marker takes the place of the first byte, and that byte moves to the end.
		p.pushHead(framePlainSwp)
		if len(p.body) > 0 {
			p.tail, p.hasTail = p.body[0], true
			p.body = p.body[1:]
		}
	case FramingStubV2, FramingLZ4V2:
		// A payload needs a marker only if the receiver would mistake its first byte for a marker.
		if len(p.body) > 0 && p.body[0] == frameV2 {
			p.pushHead(frameV2, frameV2Plain)
		}
	}
}

// unframe removes the framing from a payload. The result lies within payload, or within scratch if the payload was
// compressed. The capacity of scratch bounds the decompressed size.
func (f Framing) unframe(payload, scratch []byte) ([]byte, error) {
	if f == FramingNone || len(payload) == 0 {
		return payload, nil
	}
	if !f.firstVersion() {
		return f.unframeV2(payload, scratch)
	}
	switch kind := payload[0]; {
	case kind == framePlain && f == FramingLZO:
		return payload[1:], nil
	case kind == framePlainSwp && f != FramingLZO:
		return unswap(payload), nil
	case kind == frameLZO && f == FramingLZO:
		return lzoDecompress(scratch[:0], payload[1:])
	case kind == frameLZ4Swap && f == FramingLZ4:
		return lz4Decompress(scratch[:0], unswap(payload))
	}
	return nil, ReasonCompress
}

func (f Framing) unframeV2(payload, scratch []byte) ([]byte, error) {
	if payload[0] != frameV2 {
		return payload, nil
	}
	switch {
	case len(payload) < 2:
		return nil, ReasonCompress
	case payload[1] == frameV2Plain:
		return payload[2:], nil
	case payload[1] == frameV2LZ4 && f == FramingLZ4V2:
		return lz4Decompress(scratch[:0], payload[2:])
	}
	return nil, ReasonCompress
}

// unswap overwrites the leading marker with the last byte, which is where the
// first byte of the packet went.
func unswap(payload []byte) []byte {
	payload[0] = payload[len(payload)-1]
	return payload[:len(payload)-1]
}
