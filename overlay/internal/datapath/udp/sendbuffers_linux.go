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

// sendSockets is the number of send sockets for each address family. Further destinations with a backlog share one
// buffer.
const (
	sendSockets    = 32
	fewSendSockets = 2 // with Config.FewSockets
)

// maxWait limits how long WaitWritable blocks, and so how long WaitWritable delays Close.
const maxWait = 10 * time.Millisecond

// bufferKey identifies the destination and flow that use a send buffer.
type bufferKey struct {
	to   netip.AddrPort
	flow uint64
}

// sendBuffer is a socket that only sends. The socket is not registered with the runtime's poller, which would wake
// up for every transmitted datagram.
type sendBuffer struct {
	fd int

	// Guarded by sendBuffers.mu.
	key      bufferKey // the destination and flow to which the buffer is assigned
	users    int       // the callers between acquire and release
	lastUsed uint64    // sendBuffers.clock at the last use

	mu    sync.Mutex  // held while sending; guards the fields below
	owner bufferKey   // the key for which limit was measured
	limit bufferLimit // the size that the buffer should have, which follows the rate of the interface
	size  int         // the size that was last set in the kernel
}

// sendBuffers are the send sockets of one address family.
type sendBuffers struct {
	inUse sync.WaitGroup

	mu    sync.Mutex // guards the fields below
	all   []*sendBuffer
	clock uint64 // a logical clock for the LRU order
}

// acquire returns the buffer of a key, or nil. The caller must release the buffer. With assign, a key without a
// buffer gets the least recently used empty buffer.
func (s *sendBuffers) acquire(key bufferKey, assign bool) *sendBuffer {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.findLocked(key)
	if b == nil && assign {
		b = s.findEmptyLocked()
	}
	if b == nil {
		return nil
	}
	s.clock++
	b.key = key
	b.lastUsed = s.clock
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

// findEmptyLocked returns the least recently used buffer that has no user and no backlog, or nil.
func (s *sendBuffers) findEmptyLocked() *sendBuffer {
	for range s.all {
		var oldest *sendBuffer
		for _, b := range s.all {
			if b.users == 0 && (oldest == nil || b.lastUsed < oldest.lastUsed) {
				oldest = b
			}
		}
		if oldest == nil || backlog(oldest.fd) == 0 {
			return oldest
		}
		// The buffer has a backlog. Mark it as just used, so that the next iteration tries another buffer.
		s.clock++
		oldest.lastUsed = s.clock
	}
	return nil
}

func (s *sendBuffers) release(b *sendBuffer) {
	s.mu.Lock()
	b.users--
	s.mu.Unlock()
	s.inUse.Done()
}

// wait implements WaitWritable: it waits until the buffer of a key has room, for maxWait at most.
func (s *sendBuffers) wait(key bufferKey) {
	b := s.acquire(key, false) // false: do not assign a buffer
	if b == nil {
		// The key has no buffer, so its data goes through the receiving socket. Data may fill only half of that socket's
		// buffer, and poll would report the socket as writable long before it takes data again.
		time.Sleep(time.Millisecond)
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
		_ = unix.Close(b.fd) // the kernel still sends the queued datagrams
	}
}

// backlog returns the memory, in bytes, of a socket's datagrams that the interface has not sent yet.
func backlog(fd int) int {
	var n int32 // stays 0 if the call fails
	// This is a raw system call, as in package nonblock, because it precedes each batch on the shared socket.
	_, _, _ = unix.RawSyscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCOUTQ, uintptr(unsafe.Pointer(&n)))
	return int(n)
}

// resize sets the size of the kernel's buffer before a batch. The limit starts over for a new key or class. It grows if
// the buffer was full and has run empty since, because the interface could have sent more. The caller holds mu.
func (b *sendBuffer) resize(key bufferKey, class Class) {
	needsNewLimit := b.owner != key || b.limit.class != class || b.limit.size == 0
	if needsNewLimit {
		b.owner = key
		b.limit = newBufferLimit(class)
	} else if b.limit.backlogged() && backlog(b.fd) == 0 {
		b.limit.onDrained()
	}
	if b.size != b.limit.size {
		b.size = b.limit.size
		setBuffer(b.fd, unix.SO_SNDBUFFORCE, unix.SO_SNDBUF, b.size/2) // the kernel doubles the value (socket(7))
	}
}
