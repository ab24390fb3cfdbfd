package udp

import (
	"net/netip"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A datagram counts against the send buffer of its socket until the interface has sent it, so with one
// socket the queue of a slow interface would use up the buffer of all destinations. Data therefore leaves
// through further sockets on the same port, which a destination keeps for as long as it has a backlog.

// sendSockets is their number for each address family. Further destinations with a backlog share one buffer.
const (
	sendSockets    = 32
	fewSendSockets = 2 // with Config.FewSockets
)

// maxWait is the longest that WaitWritable blocks, and so the longest that it delays Close.
const maxWait = 10 * time.Millisecond

// bufferKey is who a send buffer is for.
type bufferKey struct {
	to   netip.AddrPort
	flow uint64
}

// sendBuffer is a socket that only sends. The runtime does not poll it: it would be woken for every
// datagram that leaves.
type sendBuffer struct {
	fd int

	// Guarded by sendBuffers.mu.
	key   bufferKey
	users int
	used  uint64 // sendBuffers.clock at the last use

	mu    sync.Mutex // held while sending; guards the rest
	owner bufferKey  // that limit is for
	limit limit
	size  int // that the kernel was given
}

// sendBuffers are the send sockets of one address family.
type sendBuffers struct {
	inUse sync.WaitGroup

	mu    sync.Mutex // guards the rest
	all   []*sendBuffer
	clock uint64
}

// acquire returns the buffer of a key, which must be released. With assign, a key that has none gets the
// least recently used one that is empty. It returns nil if there is none.
func (s *sendBuffers) acquire(key bufferKey, assign bool) *sendBuffer {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.findLocked(key)
	if b == nil && assign {
		b = s.emptyLocked()
	}
	if b == nil {
		return nil
	}
	s.clock++
	b.key, b.used = key, s.clock
	b.users++
	s.inUse.Add(1)
	return b
}

func (s *sendBuffers) findLocked(key bufferKey) *sendBuffer {
	for _, b := range s.all {
		if b.key == key {
			return b
		}
	}
	return nil
}

func (s *sendBuffers) emptyLocked() *sendBuffer {
	for range s.all {
		var oldest *sendBuffer
		for _, b := range s.all {
			if b.users == 0 && (oldest == nil || b.used < oldest.used) {
				oldest = b
			}
		}
		if oldest == nil || backlog(oldest.fd) == 0 {
			return oldest
		}
		s.clock++
		oldest.used = s.clock
	}
	return nil
}

func (s *sendBuffers) release(b *sendBuffer) {
	s.mu.Lock()
	b.users--
	s.mu.Unlock()
	s.inUse.Done()
}

// wait implements WaitWritable.
func (s *sendBuffers) wait(key bufferKey) {
	b := s.acquire(key, false)
	if b == nil {
		time.Sleep(time.Millisecond) // the shared socket is writable long before it takes data again
		return
	}
	defer s.release(b)
	fds := [1]unix.PollFd{{Fd: int32(b.fd), Events: unix.POLLOUT}}
	_, _ = unix.Poll(fds[:], int(maxWait/time.Millisecond)) // the caller tries again in any case
}

func (s *sendBuffers) setMark(mark uint32) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, b := range s.all {
		if err := setMark(uintptr(b.fd), mark); err != nil {
			return err
		}
	}
	return nil
}

func (s *sendBuffers) close() {
	s.mu.Lock()
	all := s.all
	s.all = nil
	s.mu.Unlock()
	s.inUse.Wait()
	for _, b := range all {
		_ = unix.Close(b.fd) // what it has queued is still sent
	}
}

// backlog is the memory in bytes of the datagrams of a socket that the interface has not sent yet.
func backlog(fd int) int {
	var n int32 // unknown: none
	// A raw call, as in package nonblock: the shared socket asks before each batch.
	_, _, _ = unix.RawSyscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCOUTQ, uintptr(unsafe.Pointer(&n)))
	return int(n)
}

// before sizes the buffer for a batch. The caller holds mu.
func (b *sendBuffer) before(key bufferKey, class Class) {
	if b.owner != key || b.limit.class != class || b.limit.size == 0 {
		b.owner, b.limit = key, newLimit(class)
	} else if b.limit.backlogged() && backlog(b.fd) == 0 {
		b.limit.drained()
	}
	if b.size != b.limit.size {
		b.size = b.limit.size
		setBuffer(b.fd, unix.SO_SNDBUFFORCE, unix.SO_SNDBUF, b.size/2) // the kernel doubles it (socket(7))
	}
}
