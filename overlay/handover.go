package overlay

import (
	"context"
	"math"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/gossip"
)

// A gateway that is about to stop says so where another one of its site can carry
// its prefixes: it announces them with the last priority of all. The others then
// move their routes before it is gone, and do not take its silence for a crash,
// after which they would wait until it is steady again. Announcing nothing would
// not do: if both gateways of a pair stop at the same time, the routes must stay
// somewhere, or packets leak.

// lastPriority is that of a gateway that is about to stop.
const lastPriority = math.MaxUint16

// The news is sent a few times, since datagrams get lost, and has time to arrive
// and to be acted on while this gateway still carries packets.
const (
	handOverTimes = 3
	handOverPause = 60 * time.Millisecond
)

// siblings are the gateways of this site: which of them carries a prefix that several
// announce, and how one takes over from another. It asks the parts below.
type siblings struct {
	*board
	self      *self
	registry  *registry
	roster    *roster
	publisher *publisher
	lans      *lanWatch
	started   time.Time
	gone      chan GatewayID // others of this site, whose end is to be told
	draining  sync.Mutex     // held from the note on disk to the record

	send func(peer GatewayID, packet []byte) error // as gossip does
	tell func(context.Context, GatewayID) error    // makes sure that one has the own record
	left func()                                    // others carry what this gateway announces
}

// run takes leave of the others at the end. Once others trust this gateway again, the
// note of the last end goes: the next one may be a crash.
func (s *siblings) run(ctx context.Context) error {
	defer s.leave()
	select {
	case <-ctx.Done():
		return nil
	case <-time.After(probation):
	}
	if err := s.self.store.Delete(fileHandedOver); err != nil {
		s.log.Debug("note of the last end not removed", "err", err)
	}
	<-ctx.Done()
	return nil
}

// leave hands over once all parts were told to end, and before the device and the port
// are closed. It tells every peer itself: gossip has ended.
func (s *siblings) leave() {
	if !s.handOver() {
		return
	}
	if err := s.self.store.Save(fileHandedOver, nil); err != nil {
		s.log.Debug("end not noted", "err", err) // the next start counts as one after a crash
	}
	s.tellAll(s.publisher.own().Raw, handOverPause)
}

// tellAll sends an object to every gateway that answers.
func (s *siblings) tellAll(object []byte, pause time.Duration) {
	packet, err := gossip.Datagram(object)
	if err != nil {
		s.log.Debug("end not announced", "err", err) // the others find out
		return
	}
	peers := s.answering()
	for range handOverTimes {
		for _, id := range peers {
			_ = s.send(id, packet) // counted
		}
		<-time.After(pause)
	}
}

// answering are the gateways that answer, ascending.
func (s *siblings) answering() []GatewayID {
	var peers []GatewayID
	for id, answers := range s.roster.answering() {
		if answers {
			peers = append(peers, id)
		}
	}
	slices.SortFunc(peers, compareIDs)
	return peers
}

// handOver announces the prefixes that others can carry with the last priority, and
// reports whether there are any.
func (s *siblings) handOver() bool {
	mates := s.mates()
	handed := s.publisher.lower(func(p netip.Prefix) bool { return len(mates[p]) > 0 }, lastPriority)
	if len(handed) == 0 {
		return false
	}
	s.left() // others lead to this host from now on
	s.log.Info("other gateways of this site take over", "routes", handed)
	if err := s.publisher.publish(); err != nil {
		s.log.Warn("the end of this gateway is not announced", "err", err)
		return false
	}
	return true
}

// mate is another gateway of this site that answers and announces a prefix.
type mate struct {
	name     string
	id       GatewayID
	priority uint16
}

// mates are, for each prefix that this gateway announces, the others of its site that
// could carry it now, best first.
func (s *siblings) mates() map[netip.Prefix][]mate {
	out := make(map[netip.Prefix][]mate)
	for _, route := range s.publisher.announces() {
		out[route.Prefix] = nil
	}
	for _, r := range s.siteRecords() {
		if !s.roster.answers(r.ID) {
			continue
		}
		for _, route := range r.Routes {
			if _, shared := out[route.Prefix]; shared {
				out[route.Prefix] = append(out[route.Prefix], mate{r.Chain.Certificate.Gateway, r.ID, route.Priority})
			}
		}
	}
	for _, l := range out {
		slices.SortFunc(l, func(a, b mate) int {
			if a.priority != b.priority {
				return int(a.priority) - int(b.priority)
			}
			return compareIDs(a.id, b.id)
		})
	}
	return out
}
