//go:build linux

package podshaper

import (
	"math"
	"time"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/emulation/shaper"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// The loop moves each packet through a series of emulated links, the stages, while the packet itself waits in NFQUEUE:
//
//	sent:     upload (the pod's rate), siteUpload (the Bottleneck)
//	received: flight (the link from the peer), siteDownload (the Bottleneck), download (the pod's rate)
//
// Each stage computes when a packet leaves it. After the last stage, the loop tells the kernel to accept the packet.
// If a stage loses the packet or is full, the loop tells the kernel to drop the packet.

const (
	// batch is the most packets that one turn reads, and the most that it moves to their next stage.
	// Then the loops of other pods get a turn.
	batch = 64
	// maxBytes bounds the kernel memory of one pod's packets. It is 2.5 Gbit/s for 200 ms.
	maxBytes = 64 << 20
	minSize  = 1500 // a smaller packet counts with this size towards maxBytes
)

// heldPacket is a packet that waits for its time.
type heldPacket struct {
	flow
	arrived time.Duration // when the packet entered NFQUEUE
	delay   time.Duration // the configured delay of the link from the peer
	shared  *sharedLink   // the bottleneck that the packet has to pass, or nil
}

// lag is the time by which the loop was late in releasing sent packets. TCP sends its next packets only when the previous
// packets have left (TCP Small Queues), so the upload link would stay idle for that time. To make up for it, the loop
// backdates new packets: it treats them as if they had been sent earlier by length. That lasts until the time until.
type lag struct{ length, until time.Duration }

// note records that the loop was late by length, unless a longer lag is still in effect.
func (l *lag) note(now, length time.Duration) {
	const (
		longest = 50 * time.Millisecond
		// A lag stays in effect for catchUp times its length. That is enough for a sender that paces at 1.25 times the
		// rate, as BBR does when it probes.
		catchUp = 4
	)
	length = min(length, longest)
	if length > l.at(now) {
		*l = lag{length: length, until: now + catchUp*length}
	}
}

// at returns by how much a packet that is sent now is backdated.
func (l *lag) at(now time.Duration) time.Duration {
	if now < l.until {
		return l.length
	}
	return 0
}

// loop shapes packets until Close, and then releases those that are held.
func (s *Shaper) loop() error {
	var timerExpiry time.Duration // when the timer expires, as it was last set
	err := s.waiter.run(func() error {
		packets, err := s.turn(time.Since(s.began))
		now := time.Since(s.began)
		at, stage := s.next()
		if packets >= batch { // the socket may have more, and other pods get a turn first
			at = now
		} else if stage == nil { // no packet is held, so only a new packet needs to wake the loop
			return err
		}
		wake := now + shaper.SleepDuration(at-now)
		// A pending timer that expires early enough stays as it is, which saves a system call.
		timerIsInTime := now < timerExpiry && timerExpiry <= wake
		if err == nil && !timerIsInTime {
			timerExpiry = wake
			err = s.waiter.setTimer(wake - now)
		}
		return err
	})
	if err != nil {
		return err
	}
	// Release all held packets at once. The number of turns is limited, because a busy sender would supply packets for ever.
	const (
		mostHeld = maxBytes / minSize // packets
		allDue   = math.MaxInt64      // every packet is due before this time
	)
	for range 4 * mostHeld / batch {
		if packets, err := s.turn(allDue); packets == 0 || err != nil {
			return err
		}
	}
	return nil
}

// stage is a part of a packet's path. A sent packet passes the upload and the site's upload. A received packet passes
// the link from its peer, the site's download and the download.
type stage interface {
	Next() (at time.Duration, ok bool)
}

// next returns the stage whose next packet is due first, and that time. The stage is nil if all stages are empty.
func (s *Shaper) next() (first time.Duration, which stage) {
	for _, stage := range [...]stage{&s.upload, &s.siteUpload, &s.download, &s.siteDownload, s.flight} {
		if at, ok := stage.Next(); ok && (which == nil || at < first) {
			first, which = at, stage
		}
	}
	return first, which
}

// turn reads a batch of new packets. It then takes a batch of packets out of their stages, and passes each packet to its
// next stage or to the kernel. A packet leaves its stage if its time has come, or is not after due. A due in the future
// thus releases packets early.
// turn returns the number of packets that it has read or moved.
func (s *Shaper) turn(due time.Duration) (packets int, _ error) {
	for range batch {
		if s.rules.Load().nat != nil {
			s.queue.expectWholePackets()
		}
		p, ok, err := s.queue.read()
		if err != nil {
			return 0, err
		} else if !ok {
			break
		}
		if p.id.queue() < natInQueue { // the NAT queues have the highest numbers
			s.arrive(p)
		} else {
			s.translate(p)
		}
		packets++
	}
	now := time.Since(s.began)
	var uploadDue time.Duration // when the last sent packet of this turn was due; 0 if there is no such packet
	for range batch {
		at, stage := s.next()
		if stage == nil || at > max(due, now) {
			break
		}
		switch stage {
		case &s.upload:
			p := s.upload.Leave()
			uploadDue = max(at, s.held[packetID(p.ID)].arrived)
			if !s.enterBottleneck(&s.siteUpload, p, at) {
				s.deliver(p, at, now)
			}
		case &s.siteUpload:
			p := s.siteUpload.leave()
			uploadDue = max(at, s.held[packetID(p.ID)].arrived)
			s.deliver(p, at, now)
		case &s.siteDownload:
			s.enterDownload(s.siteDownload.leave(), at, now)
		case &s.download:
			s.deliver(s.download.Leave(), at, now)
		default: // s.flight
			for _, p := range s.flight.Leave(at, 1) { // one packet only, because another stage may be due next
				if !s.enterBottleneck(&s.siteDownload, p, at) {
					s.enterDownload(p, at, now)
				}
			}
		}
		packets++
	}
	err := s.queue.flush()
	if uploadDue > 0 { // the sent packets have left only with the flush
		now = time.Since(s.began)
		s.uploadLag.note(now, now-uploadDue)
	}
	return packets, err
}

// enterDownload queues a received packet at the pod's download link, or drops the packet if that queue is full.
// Without a download rate, the packet is delivered at once.
func (s *Shaper) enterDownload(p shaper.Packet, at, now time.Duration) {
	s.download.Rate = s.rules.Load().download
	if s.download.Rate == 0 {
		s.deliver(p, at, now)
	} else if !s.download.Arrive(s.held[packetID(p.ID)].flow, at, p) {
		s.release(p, verdictDrop)
	}
}

// maxProbe is the size of a probe of package sidecar, with the UDP header (8 bytes) and the IPv6 header (40 bytes).
const maxProbe = sidecar.ProbeSize + 8 + 40

// isProbe reports whether a packet is an RTT probe of package sidecar, or the reply to such a probe.
func isProbe(h header, size int) bool {
	return h.protocol == unix.IPPROTO_UDP && size <= maxProbe && (h.from.Port() == sidecar.Port || h.to.Port() == sidecar.Port)
}

// arrive holds a packet that the kernel has queued, and puts the packet into its first stage: the upload for a sent
// packet, and the link from the peer for a received packet. A received packet that comes from no peer passes at once.
func (s *Shaper) arrive(p queued) {
	now := time.Now()
	rules := s.rules.Load()
	sent := p.id.queue() == uploadQueue
	h, _ := parseHeader(p.head) // an invalid header has the zero addresses, which belong to no peer
	peer, known := rules.sources[h.from.Addr()]
	if sent {
		peer = rules.sources[h.to.Addr()]
	} else if known && peer.path == nil { // the source is a Service, so the link of its backend applies
		peer = rules.sources[s.backends.sender(h, now)]
	}
	if !sent && peer.path == nil { // neither the source nor its backend is a peer
		s.queue.decide(p.id, verdictAccept)
		return
	}
	at := now.Sub(s.began)
	// The delay starts at the kernel's timestamp, if that is plausible. So the delay includes the loop's time to wake up.
	if age := now.Sub(p.arrived); age > 0 && age < time.Second {
		at -= age
	}
	packet := shaper.Packet{ID: uint64(p.id), Size: p.size}
	held := heldPacket{flow: h.flow, arrived: at, delay: peer.link.Delay}
	if peer.remote && !isProbe(h, p.size) { // probes bypass the bottleneck, so that they do not wait in its queue
		if sent {
			held.shared = rules.bottleneck.upload
		} else {
			held.shared = rules.bottleneck.download
		}
	}
	s.held[p.id] = held
	s.heldBytes += max(p.size, minSize)
	var admitted bool
	switch {
	case s.heldBytes > maxBytes: // the shaper is full
		s.dropped.Add(1)
	case sent:
		s.upload.Rate = rules.upload
		admitted = s.upload.Arrive(h.flow, at-s.uploadLag.at(at), packet)
	default:
		path := &peer.path.workload
		if isProbe(h, p.size) { // probes have their own path without a rate, so that they do not queue behind the workload
			path = &peer.path.probes
			peer.link.Rate = 0
		}
		path.Link = peer.link
		path.Link.Duplicate = 0 // the kernel takes only one verdict for a packet, so a duplicate is impossible
		// Only these two counters tell whether Arrive has dropped the packet.
		path.Lost, path.Overflow = 0, 0
		s.flight.Arrive(path, at, packet)
		admitted = path.Lost+path.Overflow == 0
	}
	if !admitted {
		s.release(packet, verdictDrop)
	}
}

// deliver accepts a packet that has left its last stage, and counts it. The packet is late if now is too long after due.
func (s *Shaper) deliver(p shaper.Packet, due, now time.Duration) {
	held := s.held[packetID(p.ID)]
	due = max(due, held.arrived) // a backdated packet may be due before its arrival
	s.delivered.Add(1)
	intendedDelay := max(held.delay, due-held.arrived)
	if now-due > planetapi.Tolerance(intendedDelay) {
		s.late.Add(1)
	}
	s.release(p, verdictAccept)
}

// release forgets a held packet, and notes its verdict for the next flush.
func (s *Shaper) release(p shaper.Packet, verdict uint32) {
	delete(s.held, packetID(p.ID))
	s.heldBytes -= max(p.Size, minSize)
	s.queue.decide(packetID(p.ID), verdict)
}
