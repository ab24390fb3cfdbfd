package netstack

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
)

// SendInOrder makes a simulation in virtual time repeatable. It divides the time into slots of the given length. The
// stack then holds its packets until the end of each slot, and sends the packets of older flows first. The order on the
// wire thus does not depend on the order in which the scheduler has run the sockets.
func (s *Stack) SendInOrder(slot time.Duration) { s.link.slot.Store(int64(slot)) }

// sendOrder sorts the packets of a time slot. Only the goroutine that reads the device uses it.
type sendOrder struct {
	flows  map[flowEnds]flowAge
	opened uint64       // the number of flows so far
	sorted []agedPacket // the packets of the last slot that are not sent yet
}

type flowEnds struct{ from, to netip.AddrPort }

// flowAge is the position of a flow in the send order.
type flowAge struct {
	serial uint64 // sendOrder.opened at the flow's first packet
	syn    uint32 // the initial sequence number, which tells a new connection on the same ports from a retransmission
}

type agedPacket struct {
	packet *stack.PacketBuffer
	serial uint64
}

// next returns the next packet to send, or nil.
func (o *sendOrder) next(l *link) *stack.PacketBuffer {
	if len(o.sorted) > 0 {
		first := o.sorted[0]
		o.sorted = o.sorted[1:]
		return first.packet
	}
	if l.slot.Load() != 0 { // Newer packets wait for collect.
		return nil
	}
	return l.Read()
}

// collect waits for the end of the time slot, and takes the packets of that slot. Without SendInOrder it does nothing.
func (o *sendOrder) collect(l *link) {
	slot := time.Duration(l.slot.Load())
	if slot == 0 {
		return
	}
	now := time.Now()
	time.Sleep(now.Truncate(slot).Add(slot - time.Nanosecond).Sub(now)) // until the last nanosecond of this slot
	for packet := l.Read(); packet != nil; packet = l.Read() {
		o.sorted = append(o.sorted, agedPacket{packet, o.serialOf(packet)})
	}
	slices.SortStableFunc(o.sorted, func(a, b agedPacket) int { return cmp.Compare(a.serial, b.serial) })
}

// serialOf returns the serial of a packet's flow, or 0 for a packet without ports. Flows are numbered in the order of
// their first packets. Ports are random, so they cannot order the flows.
func (o *sendOrder) serialOf(packet *stack.PacketBuffer) uint64 {
	transport := packet.TransportHeader().Slice()
	if len(transport) < header.UDPMinimumSize {
		return 0
	}
	ports := header.UDP(transport) // TCP has its ports at the same place
	flow := flowEnds{
		from: netip.AddrPortFrom(netipAddr(packet.Network().SourceAddress()), ports.SourcePort()),
		to:   netip.AddrPortFrom(netipAddr(packet.Network().DestinationAddress()), ports.DestinationPort()),
	}
	age, known := o.flows[flow]
	syn := age.syn
	if segment := header.TCP(transport); len(segment) >= header.TCPMinimumSize && segment.Flags().Contains(header.TCPFlagSyn) {
		syn = segment.SequenceNumber()
	}
	if known && syn == age.syn {
		return age.serial
	}
	if o.flows == nil {
		o.flows = make(map[flowEnds]flowAge)
	}
	o.opened++
	o.flows[flow] = flowAge{o.opened, syn}
	return o.opened
}
