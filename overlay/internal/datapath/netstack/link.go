package netstack

import (
	"os"
	"sync/atomic"

	"golang.zx2c4.com/wireguard/tun"
	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip/checksum"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/link/channel"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	// linkQueue is how many packets, of up to maxPacket bytes each, may wait for the WireGuard device.
	linkQueue = 4096
	// linkBatch is how many packets the device takes at once.
	linkBatch = 128
	// maxPacket is the size of the largest IP packet (RFC 791), before GSO and after GRO.
	maxPacket = 65535
)

// link is the interface of the stack as gVisor sees it: a queue of outgoing packets, with segmentation offload.
type link struct {
	*channel.Endpoint
	queued loop.Trigger   // fired when gVisor has queued a packet
	idle   atomic.Bool    // the device has sent what it took, and waits
	slot   atomic.Int64   // in a simulation, the length of the time slots of SendInOrder as a time.Duration; else 0
	events chan tun.Event // never used, closed with the stack
}

func newLink(mtu int) *link {
	l := &link{Endpoint: channel.New(linkQueue, uint32(mtu), ""), queued: loop.NewTrigger(), events: make(chan tun.Event)}
	l.SupportedGSOKind = stack.HostGSOSupported
	l.AddNotify(l)
	return l
}

// GSOMaxSize implements stack.GSOEndpoint.
func (*link) GSOMaxSize() uint32 { return maxPacket }

// WriteNotify is called by gVisor when there is a packet to send.
func (l *link) WriteNotify() { l.queued.Fire() }

// flushed reports whether the device has sent all packets of the stack.
func (l *link) flushed() bool { return l.NumQueued() == 0 && l.idle.Load() }

// stackDevice is the stack as the WireGuard device sees it: a tun.Device.
type stackDevice struct {
	s          *Stack
	segmenter  segmenter     // cuts gVisor's large TCP packets into segments; used by Read only
	zeroWindow zeroWindowFix // rescues the ACKs that gVisor would drop while its receive window is zero
	acks       ackFilter     // drops the duplicate ACKs that would slow down gVisor's loss recovery
	order      sendOrder     // yields gVisor's outgoing packets, in a repeatable order in a simulation; used by Read only
}

// Read hands over what the stack sends. One goroutine calls it.
func (d *stackDevice) Read(bufs [][]byte, sizes []int, offset int) (int, error) {
	for {
		if n := d.take(bufs, sizes, offset); n > 0 {
			return n, nil
		}
		d.s.link.idle.Store(true)
		select {
		case <-d.s.link.queued:
			d.s.link.idle.Store(false)
			d.order.collect(d.s.link) // This does nothing outside of a simulation.
		case <-d.s.closed:
			return 0, os.ErrClosed
		}
	}
}

// take fills bufs with the outgoing packets that the ACL allows, and returns their number. It does not wait. A packet
// for a local address goes back into the stack instead.
func (d *stackDevice) take(bufs [][]byte, sizes []int, offset int) (n int) {
	for n < len(bufs) {
		if d.segmenter.more() { // Finish the current packet first. The next segment overwrites a denied segment.
			sizes[n] = d.segmenter.next(bufs[n][offset:])
			if sizes[n] > 0 && d.s.acl.sends(bufs[n][offset:][:sizes[n]]) {
				n++
			}
			continue
		}
		pkt := d.order.next(d.s.link)
		if pkt == nil {
			break
		}
		if to := netipAddr(pkt.Network().DestinationAddress()); d.s.local.Load().contains(to) {
			d.s.inject(pkt.ToBuffer(), to.Is4(), true) // A looped packet needs no checksums, so it counts as verified.
			pkt.DecRef()
			continue
		}
		d.segmenter.begin(pkt)
	}
	return n
}

// Write gives the stack the packets from peers, and may modify the buffers. It drops the packets that are not for a
// local address, that the ACL denies, or that the ACK filter finds redundant.
func (d *stackDevice) Write(bufs [][]byte, offset int) (int, error) {
	if isDone(d.s.closed) {
		return 0, os.ErrClosed
	}
	local := d.s.local.Load()
	for rest := bufs; len(rest) > 0; {
		b := rest[0][offset:]
		flow, transport, laterFragment := dissect(b)
		wanted := local.accepts(flow, transport, laterFragment) &&
			d.s.acl.admits(flow, transport, laterFragment) &&
			!d.acks.drops(flow, b)
		if !wanted {
			rest = rest[1:]
			continue
		}
		v4 := flow.To.Is4()
		if flow.Protocol == policy.ICMPv6 && !laterFragment {
			generalizeUnreachable(transport)
		}
		if ack := d.zeroWindow.acknowledgement(b); ack != nil {
			d.s.inject(buffer.MakeWithData(ack), v4, false) // false: gVisor verifies the checksums
		}
		// The merged packets continue the connection of b, so the checks above cover them too.
		packet, n := coalesce(rest, offset)
		verified := n > 1 // coalesce verifies the checksums of the packets that it merges.
		d.s.inject(packet, v4, verified)
		rest = rest[n:]
	}
	return len(bufs), nil
}

// accepts reports whether a packet from a peer is for a local address, and does not spoof an address of this stack as
// its source. A ping is accepted only for an address in use, so that not every address of an announced prefix answers.
func (l *localAddresses) accepts(flow policy.Flow, transport []byte, laterFragment bool) bool {
	if !l.contains(flow.To) || l.inUse(flow.From) {
		return false
	}
	if laterFragment || len(transport) == 0 {
		return true
	}
	ping4 := flow.Protocol == policy.ICMP && transport[0] == byte(header.ICMPv4Echo)
	ping6 := flow.Protocol == policy.ICMPv6 && transport[0] == byte(header.ICMPv6EchoRequest)
	if ping4 || ping6 {
		return l.inUse(flow.To)
	}
	return true
}

// generalizeUnreachable turns an ICMPv6 "destination unreachable" that gVisor would ignore into "no route"
// (handleICMP in pkg/tcpip/network/ipv6). Otherwise, a dial to a host that is off would wait for its timeout.
func generalizeUnreachable(message header.ICMPv6) {
	if len(message) >= header.ICMPv6MinimumSize && message.Type() == header.ICMPv6DstUnreachable && message.Code() != header.ICMPv6PortUnreachable {
		// The new code is 0, so adding the old code updates the checksum (RFC 1624).
		message.SetChecksum(checksum.Combine(message.Checksum(), uint16(message.Code())))
		message.SetCode(header.ICMPv6NetworkUnreachable)
	}
}

// inject gives an IP packet to gVisor. If verified is set, gVisor skips the checksums. inject bypasses gVisor's
// interface, which could skip the checksums only for all packets or for none.
func (s *Stack) inject(packet buffer.Buffer, v4, verified bool) {
	pkt := stack.NewPacketBuffer(stack.PacketBufferOptions{Payload: packet})
	pkt.RXChecksumValidated = verified
	if v4 {
		s.ipv4.HandlePacket(pkt)
	} else {
		s.ipv6.HandlePacket(pkt)
	}
	pkt.DecRef()
	s.stepper.step()
}

func (d *stackDevice) File() *os.File           { return nil }
func (d *stackDevice) MTU() (int, error)        { return int(d.s.link.MTU()), nil }
func (d *stackDevice) Name() (string, error)    { return "netstack", nil }
func (d *stackDevice) Events() <-chan tun.Event { return d.s.link.events }
func (d *stackDevice) BatchSize() int           { return linkBatch }

// Close is called once, by the WireGuard device.
func (d *stackDevice) Close() error { return d.s.close() }
