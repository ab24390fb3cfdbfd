package tlstunnel

import (
	"cmp"
	"io"
	"net"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/nonblock"
)

// userTimeout is how long the other end may acknowledge nothing. A firewall that has forgotten the connection drops
// packets silently, and the kernel would retransmit for a quarter of an hour.
const userTimeout = 5 * time.Second

// rawSocket is a TCP connection that detects a dead peer quickly. It keeps little unsent data in the kernel, because no
// packet can overtake that data. It makes its system calls with package nonblock, which avoids the thread switches of
// Go's scheduler. One goroutine may read while another writes.
type rawSocket struct {
	raw        syscall.RawConn
	yielder    *nonblock.Yielder // lets other goroutines run while reads never have to wait
	beforeWait func()            // the callback of the current read, for when no more data is waiting
	in, out    transfer

	// These are the methods receive and send, stored because each method value allocates.
	receiveFunc, sendFunc func(fd uintptr) bool
}

// transfer has the argument and the results of a read or a write.
type transfer struct {
	buf  []byte
	done int // bytes
	err  error
}

func newSocket(conn net.Conn) socket {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return portableSocket{conn}
	}
	raw, _ := tcp.SyscallConn() // fails for a nil connection only
	s := &rawSocket{raw: raw, yielder: nonblock.NewYielder()}
	s.receiveFunc = s.receive
	s.sendFunc = s.send
	s.set(unix.TCP_USER_TIMEOUT, int(userTimeout/time.Millisecond)) // tcp(7)
	return s
}

// limitUnsent sets tcp_notsent_lowat (ip-sysctl.rst).
func (s *rawSocket) limitUnsent(bytes int) { s.set(unix.TCP_NOTSENT_LOWAT, bytes) }

// set sets a TCP option. It ignores errors, because the connection is only slower without the option.
func (s *rawSocket) set(option, value int) {
	_ = s.raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, option, value) })
}

func (s *rawSocket) read(b []byte, beforeWait func()) (int, error) {
	s.in = transfer{buf: b}
	s.beforeWait = beforeWait
	s.yielder.Yield()
	err := s.raw.Read(s.receiveFunc)
	return s.in.done, cmp.Or(err, s.in.err)
}

// receive reads once. If it reports false, the runtime calls it again when the socket is readable.
func (s *rawSocket) receive(fd uintptr) bool {
	in := &s.in
	for len(in.buf) > 0 && in.done == 0 && in.err == nil {
		switch n, errno := nonblock.Call(unix.SYS_READ, fd, unsafe.Pointer(&in.buf[0]), len(in.buf), 0); {
		case errno == 0 && n == 0:
			in.err = io.EOF
		case errno == 0:
			in.done = n
		case errno == unix.EAGAIN:
			s.beforeWait()
			s.yielder.Idle()
			return false
		case errno != unix.EINTR:
			in.err = os.NewSyscallError("read", errno)
		}
	}
	return true
}

func (s *rawSocket) Write(b []byte) (int, error) {
	s.out = transfer{buf: b}
	err := s.raw.Write(s.sendFunc)
	return s.out.done, cmp.Or(err, s.out.err)
}

// send writes the rest of s.out. If it reports false, the runtime calls it again when the socket is writable.
//
// Without MSG_EOR, the kernel would append up to 64 KiB to the last unsent buffer before it looks at
// TCP_NOTSENT_LOWAT (tcp_sendmsg_locked in net/ipv4/tcp.c).
func (s *rawSocket) send(fd uintptr) bool {
	out := &s.out
	for out.done < len(out.buf) && out.err == nil {
		rest := out.buf[out.done:]
		switch n, errno := nonblock.Call(unix.SYS_SENDTO, fd, unsafe.Pointer(&rest[0]), len(rest), unix.MSG_EOR|unix.MSG_NOSIGNAL); errno {
		case 0:
			out.done += n
		case unix.EAGAIN:
			return false
		case unix.EINTR: // Try again.
		default:
			out.err = os.NewSyscallError("sendto", errno)
		}
	}
	return true
}
