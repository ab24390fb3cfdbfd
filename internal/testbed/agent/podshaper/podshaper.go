// Package podshaper delays and drops the packets that one pod receives from some others.
//
// It holds them in NFQUEUE at the prerouting hook of the pod's own network namespace. Every packet for the pod passes there
// exactly once, with any CNI plug-in, from the same node or another, and through a Service. On the node, a held packet
// would still count against its sender's socket, and the first packets of a flow would race for their conntrack entry.
package podshaper

import (
	"encoding/binary"
	"errors"
	"math"
	"math/rand/v2"
	"net/netip"
	"os"
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/shaper"
	"github.com/planetmesh/planetmesh/planet"
)

const (
	// Lateness is by how much a packet may miss its time before it counts as late.
	Lateness = time.Millisecond
	batch    = 64 // packets that are read, or released, before it is the turn of the others
	idSize   = 4
)

// Rules say which packets to shape.
type Rules struct {
	Peers    []Peer
	Services []netip.Addr // replies from these addresses are shaped if a peer has sent them
}

// Peer is another pod, and the link from it.
type Peer struct {
	Addresses []netip.Addr
	Link      planet.Link
}

// Counters count packets since Attach.
type Counters struct {
	Delivered uint64
	Late      uint64 // of Delivered
	Dropped   uint64 // because the shaper was full, and not by a link's loss or rate
}

// Shaper shapes the traffic to one pod. Its methods are for one goroutine.
type Shaper struct {
	file     string
	tables   []*table // one for each address of the pod
	queue    *queue
	backends *backends
	stop     int // an eventfd(2)
	done     chan struct{}
	err      error // that ended the loop; valid after done

	sources                  atomic.Pointer[map[netip.Addr]source]
	delivered, late, dropped atomic.Uint64

	// Only the loop uses these.
	began   time.Time
	flight  *shaper.Shaper
	scratch [math.MaxUint16]byte
}

// source is a peer, or a Service if path is nil.
type source struct {
	link planet.Link
	path *shaper.Path // belongs to the loop, and outlives changes of link
}

func attach(file string, addresses []netip.Addr) (_ *Shaper, err error) {
	s := &Shaper{file: file, done: make(chan struct{}), began: time.Now(), flight: shaper.New(rand.Uint64())}
	s.sources.Store(new(map[netip.Addr]source))
	if s.stop, err = unix.Eventfd(0, unix.EFD_CLOEXEC); err != nil {
		return nil, os.NewSyscallError("eventfd", err)
	}
	if s.backends, err = openBackends(); err != nil {
		return nil, errors.Join(err, unix.Close(s.stop))
	}
	err = inNamespace(file, func() (err error) {
		if s.queue, err = openQueue(); err != nil {
			return err
		}
		for _, address := range addresses {
			t, err := openTable(familyOf(address))
			if err != nil {
				return errors.Join(err, s.eachTable((*table).close), s.queue.close())
			}
			s.tables = append(s.tables, t)
		}
		return nil
	})
	if err != nil {
		return nil, errors.Join(err, s.backends.close(), unix.Close(s.stop))
	}
	go func() {
		defer close(s.done)
		s.err = s.loop()
	}()
	return s, nil
}

// Set replaces the rules; packets that are held keep their time. After an error, close the Shaper.
func (s *Shaper) Set(rules Rules) error {
	select {
	case <-s.done:
		return s.err
	default:
	}
	if _, err := os.Stat(s.file); err != nil { // our sockets keep a deleted namespace alive
		return ErrNoNamespace
	}
	old, sources, addresses := *s.sources.Load(), make(map[netip.Addr]source), make(map[netip.Addr]bool)
	for _, address := range rules.Services {
		sources[address], addresses[address] = source{}, true
	}
	for _, peer := range rules.Peers {
		var path *shaper.Path
		for _, address := range peer.Addresses {
			if path == nil {
				if path = old[address].path; path == nil {
					path = new(shaper.Path)
				}
			}
			sources[address], addresses[address] = source{peer.Link, path}, true
		}
	}
	s.sources.Store(&sources)
	return s.eachTable(func(t *table) error { return t.set(addresses) })
}

func (s *Shaper) eachTable(f func(*table) error) (err error) {
	for _, t := range s.tables {
		err = errors.Join(err, f(t))
	}
	return err
}

// Counters returns the counters.
func (s *Shaper) Counters() Counters {
	return Counters{Delivered: s.delivered.Load(), Late: s.late.Load(), Dropped: s.dropped.Load() + s.queue.dropped()}
}

// Close delivers the packets that are held, and removes everything from the pod's namespace.
func (s *Shaper) Close() error {
	_, stopped := unix.Write(s.stop, binary.NativeEndian.AppendUint64(nil, 1))
	<-s.done
	return errors.Join(stopped, s.queue.close(), s.eachTable((*table).close), s.backends.close(), unix.Close(s.stop))
}

// loop waits in ppoll(2), because Go's timers wake an idle program only in whole milliseconds.
func (s *Shaper) loop() error {
	// By default a thread's timers expire up to 50 µs late (PR_SET_TIMERSLACK(2const)). The thread ends with the goroutine.
	runtime.LockOSThread()
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, 1, 0, 0, 0) // the default works too
	fds := []unix.PollFd{{Fd: int32(s.queue.fd), Events: unix.POLLIN}, {Fd: int32(s.stop), Events: unix.POLLIN}}
	for fds[1].Revents == 0 {
		var timeout *unix.Timespec
		if at, ok := s.flight.Next(); ok {
			timeout = new(unix.NsecToTimespec(int64(shaper.Nap(at - time.Since(s.began)))))
		}
		if _, err := unix.Ppoll(fds, timeout, nil); err != nil && !errors.Is(err, unix.EINTR) {
			return os.NewSyscallError("ppoll", err)
		}
		if _, err := s.turn(time.Since(s.began)); err != nil {
			return err
		}
	}
	for range 2 * maxHeld / batch { // a busy sender would keep it going for ever
		if packets, err := s.turn(math.MaxInt64); packets == 0 || err != nil {
			return err
		}
	}
	return nil
}

// turn reads a batch of packets, and releases a batch of those that are due. It returns the number of both.
func (s *Shaper) turn(due time.Duration) (packets int, _ error) {
	for range batch {
		p, ok, err := s.queue.read()
		if err != nil {
			return 0, err
		} else if !ok {
			break
		}
		s.arrive(p)
		packets++
	}
	now := time.Since(s.began)
	for range batch {
		at, ok := s.flight.Next()
		if !ok || at > max(due, now) {
			break
		}
		for _, p := range s.flight.Leave(at, 1) {
			s.queue.decide(binary.BigEndian.Uint32(p.Data), verdictAccept)
			if s.delivered.Add(1); now-at > Lateness {
				s.late.Add(1)
			}
		}
		packets++
	}
	return packets, s.queue.flush()
}

func (s *Shaper) arrive(p queued) {
	now, sources := time.Now(), *s.sources.Load()
	h, _ := parseHeader(p.head)
	from, known := sources[h.from.Addr()]
	if known && from.path == nil {
		from = sources[s.backends.sender(h, now)]
	}
	if from.path == nil {
		s.queue.decide(p.id, verdictAccept)
		return
	}
	at := now.Sub(s.began)
	if age := now.Sub(p.arrived); age > 0 && age < time.Second { // the delay includes our own time to wake up
		at -= age
	}
	// The shaper gets a stand-in of the packet's length that holds its ID.
	data := s.scratch[:min(max(h.length, idSize), len(s.scratch))]
	binary.BigEndian.PutUint32(data, p.id)
	path := from.path
	path.Link, path.Lost, path.Overflow = from.link, 0, 0
	path.Link.Duplicate = 0 // a packet has one verdict
	if s.flight.Arrive(path, at, shaper.Packet{Data: data}); path.Lost+path.Overflow > 0 {
		s.queue.decide(p.id, verdictDrop)
	}
	if path.Link.Rate == 0 {
		s.dropped.Add(path.Overflow)
	}
}
