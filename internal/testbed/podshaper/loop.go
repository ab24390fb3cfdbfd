//go:build linux

package podshaper

import (
	"math"
	"time"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/emulation/shaper"
	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/testbed/sidecar"
)

const (
	batch = 64 // packets that are read, or released, before it is the turn of the others
	// maxBytes bounds the kernel memory of one pod's packets. It is 2.5 Gbit/s for 200 ms.
	maxBytes = 64 << 20
	minSize  = 1500 // a smaller packet counts as so many bytes of that
)

// heldPacket is a packet that waits for its time.
type heldPacket struct {
	flow
	arrived time.Duration
	delay   time.Duration // of the link from the peer
	shared  *sharedLink   // the bottleneck that the packet has to pass, or nil
}

// lag is a time by which the loop was late with the upload. TCP sends its next packets only when the last have left
// (TCP Small Queues), so the link would lose that time. For a short while, packets count as sent so much earlier.
type lag struct{ length, until time.Duration }

func (l *lag) note(now, length time.Duration) {
	const (
		longest = 50 * time.Millisecond
		catchUp = 4 // times the length, for a sender that paces at 1.25 times the rate, as BBR does when it probes
	)
	if length = min(length, longest); length > l.at(now) {
		*l = lag{length, now + catchUp*length}
	}
}

func (l *lag) at(now time.Duration) time.Duration {
	if now < l.until {
		return l.length
	}
	return 0
}

// loop shapes packets until Close, and then releases those that are held.
func (s *Shaper) loop() error {
	var timer time.Duration // when it expires
	err := s.waiter.run(func() error {
		packets, err := s.turn(time.Since(s.began))
		now := time.Since(s.began)
		at, stage := s.next()
		if packets >= batch { // the socket may have more, and other pods get a turn first
			at = now
		} else if stage == nil {
			return err
		}
		if wake := now + shaper.Nap(at-now); err == nil && (timer <= now || wake < timer) {
			timer, err = wake, s.waiter.setTimer(wake-now)
		}
		return err
	})
	if err != nil {
		return err
	}
	for range 4 * maxBytes / minSize / batch { // a busy sender would keep it going for ever
		if packets, err := s.turn(math.MaxInt64); packets == 0 || err != nil {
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

// next returns the stage that a packet leaves next, or nil.
func (s *Shaper) next() (first time.Duration, which stage) {
	for _, stage := range [...]stage{&s.upload, &s.siteUpload, &s.download, &s.siteDownload, s.flight} {
		if at, ok := stage.Next(); ok && (which == nil || at < first) {
			first, which = at, stage
		}
	}
	return first, which
}

// turn reads a batch of packets, and releases a batch of those that are due. It returns the number of both.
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
		if p.id.queue() < natInQueue {
			s.arrive(p)
		} else {
			s.translate(p)
		}
		packets++
	}
	now, uploadDue := time.Since(s.began), time.Duration(0)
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
		default:
			for _, p := range s.flight.Leave(at, 1) {
				if !s.enterBottleneck(&s.siteDownload, p, at) {
					s.enterDownload(p, at, now)
				}
			}
		}
		packets++
	}
	err := s.queue.flush()
	if uploadDue > 0 {
		now = time.Since(s.began)
		s.uploadLag.note(now, now-uploadDue)
	}
	return packets, err
}

func (s *Shaper) enterDownload(p shaper.Packet, at, now time.Duration) {
	s.download.Rate = s.rules.Load().download
	if s.download.Rate == 0 {
		s.deliver(p, at, now)
	} else if !s.download.Arrive(s.held[packetID(p.ID)].flow, at, p) {
		s.release(p, verdictDrop)
	}
}

// maxProbe is the size of a probe of package sidecar, with UDP and IPv6 headers.
const maxProbe = sidecar.ProbeSize + 8 + 40

func isProbe(h header, size int) bool {
	return h.protocol == unix.IPPROTO_UDP && size <= maxProbe && (h.from.Port() == sidecar.Port || h.to.Port() == sidecar.Port)
}

func (s *Shaper) arrive(p queued) {
	now, rules, sent := time.Now(), s.rules.Load(), p.id.queue() == uploadQueue
	h, _ := parseHeader(p.head)
	peer, known := rules.sources[h.from.Addr()]
	if sent {
		peer = rules.sources[h.to.Addr()]
	} else if known && peer.path == nil {
		peer = rules.sources[s.backends.sender(h, now)]
	}
	if !sent && peer.path == nil {
		s.queue.decide(p.id, verdictAccept)
		return
	}
	at := now.Sub(s.began)
	if age := now.Sub(p.arrived); age > 0 && age < time.Second { // the delay includes our own time to wake up
		at -= age
	}
	packet := shaper.Packet{ID: uint64(p.id), Size: p.size}
	held := heldPacket{flow: h.flow, arrived: at, delay: peer.link.Delay}
	switch {
	case !peer.remote || isProbe(h, p.size):
	case sent:
		held.shared = rules.bottleneck.upload
	default:
		held.shared = rules.bottleneck.download
	}
	s.held[p.id] = held
	s.heldBytes += max(p.size, minSize)
	var queued bool
	switch {
	case s.heldBytes > maxBytes:
		s.dropped.Add(1)
	case sent:
		s.upload.Rate = rules.upload
		queued = s.upload.Arrive(h.flow, at-s.uploadLag.at(at), packet)
	default:
		path := &peer.path.workload
		if isProbe(h, p.size) {
			path, peer.link.Rate = &peer.path.probes, 0
		}
		path.Link, path.Lost, path.Overflow = peer.link, 0, 0
		path.Link.Duplicate = 0 // a packet has one verdict
		s.flight.Arrive(path, at, packet)
		queued = path.Lost+path.Overflow == 0
	}
	if !queued {
		s.release(packet, verdictDrop)
	}
}

// deliver releases and counts a packet that was due at a time.
func (s *Shaper) deliver(p shaper.Packet, due, now time.Duration) {
	held := s.held[packetID(p.ID)]
	due = max(due, held.arrived)
	if s.delivered.Add(1); now-due > planetapi.Tolerance(max(held.delay, due-held.arrived)) {
		s.late.Add(1)
	}
	s.release(p, verdictAccept)
}

func (s *Shaper) release(p shaper.Packet, verdict uint32) {
	delete(s.held, packetID(p.ID))
	s.heldBytes -= max(p.Size, minSize)
	s.queue.decide(packetID(p.ID), verdict)
}
