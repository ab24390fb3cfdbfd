package openvpn

import (
	"errors"
	"time"
)

// linkReceiver is the receive path of a link for one goroutine of the transport. packet authenticates and unpacks each
// packet of a batch. flush then writes the inner packets to the Device and updates the counters, once for the batch.
type linkReceiver struct {
	link    *link
	out     [][]byte // inner packets that wait for flush
	scratch []byte   // for decompression
	heard   bool     // a packet of this batch has proved that the peer is alive
	packets uint64   // the outer packets of this batch
	bytes   uint64   // the size of those packets
}

func (l *link) newReceiver() receiver {
	r := &linkReceiver{link: l}
	if l.endpoint.cfg.Framing != FramingNone {
		r.scratch = make([]byte, 0, l.endpoint.cfg.MTU+mtuSlack)
	}
	return r
}

func (r *linkReceiver) drop(reason Reason) { r.link.endpoint.countDrop(reason, path{}) }

func (r *linkReceiver) packet(from path, p []byte) {
	l := r.link
	r.packets++
	r.bytes += uint64(len(p))
	if l.fixedPeer.IsValid() && from.addr != l.fixedPeer {
		l.endpoint.countDrop(ReasonAddress, from)
		return
	}
	payload, heard, err := l.channel.receive(from, p)
	r.heard = r.heard || heard
	if err != nil {
		l.endpoint.countDrop(reasonOf(err), from)
		if isProtocolViolation(reasonOf(err)) {
			l.transport.reject(from)
		}
		return
	}
	if payload == nil { // a control packet
		return
	}
	err = r.unpack(payload)
	if err != nil {
		l.endpoint.countDrop(reasonOf(err), from)
	}
	// An oversize inner packet was unframed without an error, so it proves the right framing too.
	if !l.readable.Load() {
		l.noteFraming(err == nil || errors.Is(err, ReasonOversize))
	}
}

// noteFraming records whether an authenticated payload had the configured framing. If the peer has another compression or
// fragment setting, its packets authenticate, but no payload can be read. The status then must not show the connection
// as up, and shows it as connecting, with errFraming. After the first matching payload, noteFraming is not called again.
func (l *link) noteFraming(matches bool) {
	l.readable.Store(matches)
	unreadable := !matches
	wasUnreadable := l.unreadable.Swap(unreadable)
	if unreadable == wasUnreadable {
		return
	}
	l.endpoint.updateStatus(func(s *Status) {
		s.State = StateUp
		s.LastError = ""
		if unreadable {
			s.State = StateConnecting
			s.LastError = errFraming.Error()
		}
	})
}

// isProtocolViolation reports whether a drop ends a TCP connection. Over TCP, a conforming peer never causes these
// reasons. The other reasons can come from packets that were in flight during a restart.
func isProtocolViolation(r Reason) bool {
	switch r {
	case ReasonShort, ReasonMalformed, ReasonAuth, ReasonDecrypt, ReasonReplay:
		return true
	}
	return false
}

// unpack reassembles fragments and removes the compression framing. It then queues an inner packet for the Device, or
// handles an OCC message. Pings and empty payloads need no action.
func (r *linkReceiver) unpack(payload []byte) error {
	l := r.link
	if l.endpoint.cfg.Fragment != 0 {
		l.fragMu.Lock()
		whole, err := l.frags.add(payload, time.Now())
		lost := l.frags.lost
		l.frags.lost = 0
		l.fragMu.Unlock()
		l.endpoint.count.dropped[ReasonFragment].Add(lost)
		if err != nil || whole == nil { // whole is nil while fragments are missing
			return err
		}
		payload = whole
	}
	inner, err := l.endpoint.cfg.Framing.unframe(payload, r.scratch)
	if err != nil {
		return err
	}
	switch classify(inner) {
	case payloadOCC:
		l.handleOCC(inner)
	case payloadIP:
		if len(inner) > l.endpoint.cfg.MTU+mtuSlack {
			return ReasonOversize
		}
		r.out = append(r.out, inner)
		// A decompressed packet begins at the first byte of scratch. Any other packet can wait for flush.
		inScratch := cap(r.scratch) > 0 && cap(inner) > 0 && &inner[:1][0] == &r.scratch[:1][0]
		if inScratch {
			r.deliver() // the next decompression overwrites the scratch memory
		}
	case payloadUnknown:
		return ReasonPayload
	}
	return nil
}

func (r *linkReceiver) flush() {
	l := r.link
	l.endpoint.count.receivedPackets.Add(r.packets)
	l.endpoint.count.receivedBytes.Add(r.bytes)
	r.packets, r.bytes = 0, 0
	if r.heard {
		r.heard = false
		l.lastReceived.Store(l.elapsed())
		if l.up.Load() {
			l.endpoint.recordHeard()
		}
	}
	r.deliver()
}

// deliver writes the waiting inner packets to the device.
func (r *linkReceiver) deliver() {
	if len(r.out) == 0 {
		return
	}
	e, bytes := r.link.endpoint, 0
	for _, p := range r.out {
		bytes += len(p)
	}
	r.link.clamp(r.out)
	if err := e.cfg.Device.WritePackets(r.out); err != nil {
		e.deviceFailed(err)
	} else {
		e.count.inPackets.Add(uint64(len(r.out)))
		e.count.inBytes.Add(uint64(bytes))
	}
	clear(r.out)
	r.out = r.out[:0]
}

// handleOCC acts on an authentic message of OpenVPN's options consistency check (OCC).
func (l *link) handleOCC(msg []byte) {
	switch msg[len(occMagic)] {
	case occRequest:
		if s, ok := l.channel.(*staticChannel); ok {
			l.queueMessage(occMessage(occReply, s.options))
		}
	case occExit:
		l.end(errPeerExit)
	}
}
