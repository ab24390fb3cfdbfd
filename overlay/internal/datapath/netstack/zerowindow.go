package netstack

import (
	"slices"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/tcpip/header"
)

// windowUnit is the step in which gVisor offers its receive window
// (FindWndScale in pkg/tcpip/transport/tcp).
const windowUnit = 1 << windowScale

// zeroWindowFix finds segments whose ACK gVisor would drop together with their data.
//
// gVisor rejects a segment with data for as long as its window is zero, and the segment's ACK with it
// (pkg/tcpip/transport/tcp, receiver.handleRcvdSegment; RFC 9293 section 3.10.7.4 wants it processed).
// A service that reads again only after it has written would deadlock: its writes wait for that ACK.
type zeroWindowFix struct {
	last atomic.Uint64 // ports and sequence number of the last small segment
}

// acknowledgement returns a copy of the packet without its data, if the packet has a small segment that came twice in
// a row. Otherwise it returns nil. gVisor accepts a segment without data whatever the window is. Segments that come
// once are left alone, because a second acknowledgement of the same data looks like a loss.
func (p *zeroWindowFix) acknowledgement(packet []byte) []byte {
	network, headers, ok := dataSegment(packet)
	if !ok || len(packet)-headers >= windowUnit {
		return nil
	}
	segment := header.TCP(packet[network:])
	id := uint64(segment.SourcePort())<<48 | uint64(segment.DestinationPort())<<32 | uint64(segment.SequenceNumber())
	if previous := p.last.Swap(id); previous != id {
		return nil
	}
	ack := slices.Clone(packet[:headers])
	setLength(ack, headers)
	setTCPChecksum(ack, network)
	return ack
}
