package netstack

import (
	"sync"

	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/seqnum"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

const (
	// sackGrowthDivisor lets a duplicate ACK pass once its first SACK block has grown by an eighth.
	sackGrowthDivisor = 8
	// ackSlots is how many connections the filter remembers. A collision only lets more ACKs pass.
	ackSlots = 16
)

// ackFilter drops the duplicate ACKs that extend a long SACK block by little (ACK filtering, RFC 3449, section 5.2.1).
// During loss recovery, gVisor walks its whole window twice for each ACK (SetPipe in pkg/tcpip/transport/tcp), so one lost
// segment would stall a large window for seconds. No information is lost, because the next ACK that passes repeats the
// block. Safe for concurrent use.
type ackFilter struct {
	mu     sync.Mutex
	passed [ackSlots]selectiveACK // the last ACK that passed, indexed by a hash of the ports
}

// selectiveACK is a segment without data that has SACK blocks.
type selectiveACK struct {
	flow       policy.Flow // the addresses and the protocol of the packet
	sourcePort uint16
	number     uint32 // the acknowledgement number
	window     uint16
	block      header.SACKBlock // the first block, which has the latest segment (RFC 2018, section 4)
}

// drops reports whether the stack does not need a packet from a peer.
func (f *ackFilter) drops(flow policy.Flow, packet []byte) bool {
	ack, ok := parseSelectiveACK(flow, packet)
	if !ok {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	last := &f.passed[(ack.sourcePort^flow.Port)%ackSlots]
	if ack.addsLittleTo(*last) {
		return true
	}
	*last = ack
	return false
}

// addsLittleTo reports whether the only news in a, compared with last, is a small growth of the first SACK block.
func (a selectiveACK) addsLittleTo(last selectiveACK) bool {
	sameConnection := a.flow == last.flow && a.sourcePort == last.sourcePort
	duplicate := a.number == last.number && a.window <= last.window
	if !sameConnection || !duplicate || a.block.Start != last.block.Start {
		return false
	}
	if a.block.Start.LessThan(seqnum.Value(a.number)) { // A D-SACK reports a duplicate segment (RFC 2883), and always passes.
		return false
	}
	growth := last.block.End.Size(a.block.End)
	return growth > 0 && growth < last.block.Start.Size(last.block.End)/sackGrowthDivisor
}

// parseSelectiveACK reports false unless the packet is a pure ACK with at least one SACK block.
func parseSelectiveACK(flow policy.Flow, packet []byte) (selectiveACK, bool) {
	network, ok := tcpStart(packet)
	if !ok || len(packet) <= network+header.TCPMinimumSize {
		return selectiveACK{}, false
	}
	segment := header.TCP(packet[network:])
	if int(segment.DataOffset()) != len(segment) || segment.Flags() != header.TCPFlagAck {
		return selectiveACK{}, false
	}
	blocks := segment.ParsedOptions().SACKBlocks
	if len(blocks) == 0 {
		return selectiveACK{}, false
	}
	return selectiveACK{
		flow:       flow,
		sourcePort: segment.SourcePort(),
		number:     segment.AckNumber(),
		window:     segment.WindowSize(),
		block:      blocks[0],
	}, true
}
