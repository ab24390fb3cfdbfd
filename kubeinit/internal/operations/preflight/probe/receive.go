package probe

import (
	"errors"
	"net"
	"net/netip"
	"time"
)

// inboundKey identifies an echo run of a peer.
type inboundKey struct {
	from uint16 // the index of the peer
	run  uint64
}

// inboundRun counts the echo requests that have arrived in one run of a peer.
type inboundRun struct {
	count     int                 // requests, without duplicates
	reordered int                 // requests that arrived after a request with a higher sequence number
	highest   uint32              // the highest sequence number so far
	seen      map[uint32]struct{} // the sequence numbers so far, at most MaxProbes
	from      netip.Addr          // the source address of the latest request
}

// receive handles the datagrams on the probe port until the socket is closed. An agent has two roles. It answers the
// requests of its peers' runs (kindEcho and kindSize), and it passes the replies to its own runs on to those runs.
// A reply for a run that has ended is dropped.
func (a *agent) receive() {
	buf := make([]byte, 65536)
	out := make([]byte, 0, packetLen) // the buffer for replies
	for {
		d, err := a.sock.read(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue // an ICMP error of an earlier datagram
		}
		p, err := parsePacket(d.payload, a.self, a.key)
		if err != nil {
			continue // unauthenticated datagrams get no reply
		}
		switch p.kind {
		case kindEcho:
			a.handleEcho(p, d, out)
		case kindSize:
			a.handleSize(p, d, out)
		case kindEchoReply:
			a.mu.Lock()
			run := a.echoRuns[p.run]
			a.mu.Unlock()
			if run != nil {
				run.recordReply(p, d)
			}
		case kindSizeAck:
			a.mu.Lock()
			run := a.sizeRuns[p.run]
			a.mu.Unlock()
			if run != nil {
				run.recordAck(p)
			}
		}
	}
}

// mayAnswer counts one answer against the limit of maxReplies per second, and reports whether the answer may be sent.
func (a *agent) mayAnswer() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if now := time.Now().Unix(); now != a.budgetSecond {
		a.budgetSecond = now
		a.budget = maxReplies
	}
	a.budget--
	return a.budget >= 0
}

// handleEcho counts an echo request, for a later CountJob, and replies to its source address, so that the reply passes a
// NAT. The reply is as long as the request. A duplicate gets no reply, and neither does a request beyond one of the limits
// maxInbound, MaxProbes and maxReplies. out is the buffer for the reply.
func (a *agent) handleEcho(p packet, d datagram, out []byte) {
	a.mu.Lock()
	k := inboundKey{p.from, p.run}
	run := a.inbound[k]
	if run == nil && len(a.inbound) < maxInbound {
		run = &inboundRun{seen: make(map[uint32]struct{})}
		a.inbound[k] = run
	}
	fresh, count := false, 0 // whether this request was counted, and how many requests of the run have been counted
	if run != nil {
		fresh = run.add(p.seq, d.from.Addr())
		count = run.count
	}
	a.mu.Unlock()
	if !fresh || !a.mayAnswer() {
		return
	}
	back := packet{
		kind: kindEchoReply, ttl: d.ttl, from: a.self, to: p.from, run: p.run, seq: p.seq, count: uint32(count),
		sent: p.sent, arrived: d.at, seen: d.from.Addr(), padding: p.padding,
	}
	a.send(&back, d.from, out)
}

// add counts an echo request. It returns false, and counts nothing, for a duplicate or after MaxProbes requests.
func (r *inboundRun) add(seq uint32, from netip.Addr) bool {
	if _, duplicate := r.seen[seq]; duplicate || len(r.seen) >= MaxProbes {
		return false
	}
	r.seen[seq] = struct{}{}
	if r.count > 0 && seq < r.highest {
		r.reordered++
	}
	r.highest = max(r.highest, seq)
	r.count++
	r.from = from
	return true
}

// handleSize acknowledges a path MTU probe. The acknowledgement has no padding, so only the forward path is measured.
func (a *agent) handleSize(p packet, d datagram, out []byte) {
	if !a.mayAnswer() {
		return
	}
	back := packet{
		kind: kindSizeAck, ttl: d.ttl, from: a.self, to: p.from, size: p.size, run: p.run, seq: p.seq,
		sent: p.sent, arrived: d.at, seen: d.from.Addr(),
	}
	a.send(&back, d.from, out)
}

// send adds the timestamp and the MAC to a reply as late as possible. A reply that cannot be sent counts as lost.
func (a *agent) send(p *packet, to netip.AddrPort, buf []byte) {
	key := a.key(p.to)
	if key == nil {
		return
	}
	p.answered = time.Now().UnixNano()
	a.sock.write(p.append(buf[:0], key), to) //nolint:errcheck // counted as lost by the peer
}

// countOf answers a CountJob. All counts are zero if no request of the run has arrived.
func (a *agent) countOf(c *CountJob) *CountResult {
	a.mu.Lock()
	defer a.mu.Unlock()
	run := a.inbound[inboundKey{c.Peer, c.Run}]
	if run == nil {
		return &CountResult{}
	}
	return &CountResult{Received: run.count, Reordered: run.reordered, From: run.from}
}
