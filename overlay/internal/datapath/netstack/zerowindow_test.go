package netstack

import (
	"bytes"
	"net/netip"
	"testing"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/checksum"
	"gvisor.dev/gvisor/pkg/tcpip/header"
)

// TestAcknowledgementInRefusedSegment makes a service write while its receive
// window is zero: what acknowledges it comes with data that has no room.
func TestAcknowledgementInRefusedSegment(t *testing.T) {
	for _, test := range []struct{ name, here, there string }{
		{"IPv4", "10.2.0.1", "10.1.0.1"},
		{"IPv6", "fd00::2", "fd00::1"},
	} {
		t.Run(test.name, func(t *testing.T) {
			here := netip.MustParseAddr(test.here)
			s, err := New(1400, []netip.Addr{here})
			if err != nil {
				t.Fatal(err)
			}
			d := &stackDevice{s: s}
			t.Cleanup(func() { _ = d.Close() })
			l, err := s.Listen("tcp", netip.AddrPortFrom(here, 80).String())
			if err != nil {
				t.Fatal(err)
			}
			peer := &byHand{t: t, d: d, here: netip.MustParseAddr(test.there), there: here, next: 1000}

			peer.send(header.TCPFlagSyn, nil)
			syn := peer.receive()
			peer.next, peer.acknowledged = peer.next+1, syn.SequenceNumber()+1
			peer.send(header.TCPFlagAck, nil)
			conn, err := l.Accept()
			if err != nil {
				t.Fatal(err)
			}
			for window := int(syn.WindowSize()); window > 0; {
				data := make([]byte, min(window, 1000))
				peer.send(header.TCPFlagAck, data)
				peer.next += uint32(len(data))
				window = int(peer.receive().WindowSize())
			}

			if _, err := conn.Write([]byte("firstother")); err != nil { // the peer takes five bytes at a time
				t.Fatal(err)
			}
			if got := peer.receive().Payload(); !bytes.Equal(got, []byte("first")) {
				t.Fatalf("the service sent %q", got)
			}
			peer.acknowledged += 5
			for range 2 { // TCP sends again what is not acknowledged
				peer.send(header.TCPFlagAck|header.TCPFlagPsh, make([]byte, 32))
			}
			for {
				if got := peer.receive().Payload(); bytes.Equal(got, []byte("other")) {
					return
				} else if len(got) != 0 {
					t.Fatalf("the service sent %q, though that was acknowledged", got)
				}
			}
		})
	}
}

// byHand is one end of a TCP connection whose segments a test writes.
type byHand struct {
	t                  *testing.T
	d                  *stackDevice
	here, there        netip.Addr
	next, acknowledged uint32
}

// send sends a segment that has room for five bytes of the other side.
func (p *byHand) send(flags header.TCPFlags, data []byte) {
	p.t.Helper()
	from, to := tcpip.AddrFromSlice(p.here.AsSlice()), tcpip.AddrFromSlice(p.there.AsSlice())
	network, length := header.IPv6MinimumSize, uint16(header.TCPMinimumSize+len(data))
	if p.here.Is4() {
		network = header.IPv4MinimumSize
	}
	packet := append(make([]byte, network+header.TCPMinimumSize), data...)
	if p.here.Is4() {
		ip := header.IPv4(packet)
		ip.Encode(&header.IPv4Fields{
			TotalLength: uint16(len(packet)), TTL: 64, Protocol: uint8(header.TCPProtocolNumber), SrcAddr: from, DstAddr: to,
		})
		ip.SetChecksum(^ip.CalculateChecksum())
	} else {
		header.IPv6(packet).Encode(&header.IPv6Fields{
			PayloadLength: length, TransportProtocol: header.TCPProtocolNumber, HopLimit: 64, SrcAddr: from, DstAddr: to,
		})
	}
	segment := header.TCP(packet[network:])
	segment.Encode(&header.TCPFields{
		SrcPort: 4000, DstPort: 80, SeqNum: p.next, AckNum: p.acknowledged,
		DataOffset: header.TCPMinimumSize, Flags: flags, WindowSize: 5,
	})
	sum := header.PseudoHeaderChecksum(header.TCPProtocolNumber, from, to, length)
	segment.SetChecksum(^segment.CalculateChecksum(checksum.Checksum(data, sum)))
	if _, err := p.d.Write([][]byte{packet}, 0); err != nil {
		p.t.Fatal(err)
	}
}

// receive waits for the next segment of the service.
func (p *byHand) receive() header.TCP {
	p.t.Helper()
	packet, sizes := make([]byte, 2000), make([]int, 1)
	if _, err := p.d.Read([][]byte{packet}, sizes, 0); err != nil {
		p.t.Fatal(err)
	}
	network := header.IPv6MinimumSize
	if p.here.Is4() {
		network = header.IPv4MinimumSize
	}
	return header.TCP(packet[network:sizes[0]])
}
