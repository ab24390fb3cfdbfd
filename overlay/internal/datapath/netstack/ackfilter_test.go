package netstack

import (
	"math"
	"net/netip"
	"testing"

	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/planetmesh/planetmesh/overlay/internal/host/tcpreset"
)

// filtersACK gives the filter a segment with the fields of ack, further flags and data.
func filtersACK(f *ackFilter, ack selectiveACK, flags header.TCPFlags, data string) bool {
	from := netip.AddrPortFrom(netip.MustParseAddr("10.0.0.1"), ack.sourcePort)
	packet := tcpreset.Segment(from, netip.MustParseAddrPort("10.0.0.2:80"), header.TCPFlagAck|flags, 0)
	options := make([]byte, 12)
	header.EncodeSACKBlocks([]header.SACKBlock{ack.block}, options)
	packet = append(packet, options...)
	segment := header.TCP(packet[header.IPv4MinimumSize:])
	segment.SetDataOffset(uint8(len(segment)))
	segment.SetAckNumber(ack.number)
	segment.SetWindowSize(ack.window)
	packet = append(packet, data...)
	setLength(packet, len(packet))
	flow, _, _ := dissect(packet)
	return f.drops(flow, packet)
}

func TestOneLossInALargeWindowCausesFewACKs(t *testing.T) {
	const segment = 1360
	const lost = math.MaxUint32 - 1<<20 // the sequence numbers wrap around
	var filter ackFilter
	ack := selectiveACK{number: lost, block: header.SACKBlock{Start: lost + segment, End: lost + segment}}
	passed := 0
	for n := range maxBuffer / 2 / segment {
		ack.block.End += segment
		if !filtersACK(&filter, ack, 0, "") {
			passed++
		} else if n < 3 {
			t.Fatalf("the filter has dropped duplicate ACK %d, which fast retransmit needs", n+1)
		}
	}
	if passed < 50 || passed > 70 {
		t.Errorf("%d duplicate ACKs have passed, want 50 to 70", passed)
	}
}

func TestACKFilterPassesEveryOtherChange(t *testing.T) {
	first := selectiveACK{block: header.SACKBlock{Start: 2000, End: 900_000}}
	longer := header.SACKBlock{Start: 2000, End: 901_000}
	for name, tt := range map[string]struct {
		ack     selectiveACK
		flags   header.TCPFlags
		data    string
		dropped bool
	}{
		"longer block":       {ack: selectiveACK{block: longer}, dropped: true},
		"same block":         {ack: first},
		"shorter block":      {ack: selectiveACK{block: header.SACKBlock{Start: 2000, End: 3000}}},
		"second loss":        {ack: selectiveACK{block: header.SACKBlock{Start: 901_000, End: 902_000}}},
		"partial ACK":        {ack: selectiveACK{block: longer, number: 1000}},
		"window update":      {ack: selectiveACK{block: longer, window: 1}},
		"another connection": {ack: selectiveACK{block: longer, sourcePort: ackSlots}},
		"FIN":                {ack: selectiveACK{block: longer}, flags: header.TCPFlagFin},
		"data":               {ack: selectiveACK{block: longer}, data: "x"},
	} {
		var filter ackFilter
		filtersACK(&filter, first, 0, "")
		if got := filtersACK(&filter, tt.ack, tt.flags, tt.data); got != tt.dropped {
			t.Errorf("%s: dropped is %v, want %v", name, got, tt.dropped)
		}
	}
}

// The filter passes the first packet of a connection, and its repetition.
func FuzzACKFilter(f *testing.F) {
	f.Add(tcpreset.Segment(netip.MustParseAddrPort("10.0.0.1:1"), netip.MustParseAddrPort("10.0.0.2:80"), header.TCPFlagAck, 0))
	f.Fuzz(func(t *testing.T, packet []byte) {
		var filter ackFilter
		flow, _, _ := dissect(packet)
		for range 2 {
			if filter.drops(flow, packet) {
				t.Fatalf("the filter drops % x", packet)
			}
		}
	})
}
