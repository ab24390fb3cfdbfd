//go:build linux

package podshaper

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// From linux/netfilter/nfnetlink_queue.h and linux/netfilter.h.
const (
	msgPacket  = unix.NFNL_SUBSYS_QUEUE << 8
	msgVerdict = unix.NFNL_SUBSYS_QUEUE<<8 | 1
	msgConfig  = unix.NFNL_SUBSYS_QUEUE<<8 | 2

	attrPacketHeader  = 1
	attrVerdictHeader = 2
	attrTimestamp     = 4
	attrPayload       = 10
	attrLength        = 13 // NFQA_CAP_LEN

	configCommand = 1
	configParams  = 2
	configMaxLen  = 3
	configMask    = 4
	configFlags   = 5
	flagGSO       = 4
	commandBind   = 1
	commandUnbind = 2
	copyPacket    = 2

	verdictDrop   = 0
	verdictAccept = 1

	messageHeaders = unix.SizeofNlMsghdr + 4 // with struct nfgenmsg
)

// The numbers of the kernel's queues. Linux 6.1 searches a queue from its oldest packet for each verdict
// (find_dequeue_entry). In a single queue, each verdict for a near peer would have to pass all packets that are held for
// a distant peer. Therefore the kernel spreads the peers over several queues, by a hash of their addresses.
const (
	spread        = 16                     // the number of queues in each of the next two groups
	wholeQueues   = 17946                  // the first of the queues that keep GSO packets whole
	segmentQueues = wholeQueues + spread   // the first of the queues that segment, so that loss and rate apply as on a wire
	uploadQueue   = segmentQueues + spread // for the packets that the pod sends; segments GSO packets too
	natInQueue    = uploadQueue + 1        // the NAT queues segment GSO packets, and send us all bytes of each segment
	natOutQueue   = natInQueue + 1
	lastQueue     = natOutQueue
)

const (
	// maxHeld bounds each of the kernel's queues. It is 1 Gbit/s of full packets for 200 ms.
	maxHeld      = 16384
	copyRange    = 64      // bytes of each packet that the kernel sends us: an IPv4 header with all options, and the ports
	maxPacket    = 0xffff  // the size of the largest IP packet
	maxMessage   = 1024    // the size of a netlink message with copyRange bytes of a packet
	socketBuffer = 4 << 20 // some 10,000 messages
)

// queue is an NFQUEUE socket for all of the kernel's queues. The kernel announces each queued packet in a netlink message,
// and keeps the packet until it gets a verdict: accept or drop. read returns the announcements, decide collects verdicts,
// and flush sends those verdicts in one batch. No library offers such batches, so this file encodes the messages itself.
type queue struct {
	fd       int
	stats    *os.File // the kernel's counters of the queues, in /proc
	received []byte   // the buffer for one message from the kernel
	verdicts []byte   // the messages that the next flush sends
}

// openQueue binds the queue in the namespace of the calling thread.
func openQueue() (*queue, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_NETFILTER)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	q := &queue{fd: fd, received: make([]byte, maxMessage)}
	if err := q.bind(); err != nil {
		return nil, errors.Join(fmt.Errorf("bind NFQUEUE %d to %d (needs the kernel module nfnetlink_queue): %w", wholeQueues, lastQueue, err), unix.Close(fd))
	}
	if q.stats, err = os.Open("/proc/thread-self/net/netfilter/nfnetlink_queue"); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return q, nil
}

// bind sets the options of the socket, and binds the socket to every queue from wholeQueues to lastQueue.
func (q *queue) bind() error {
	// Only a process in the initial user namespace may exceed net.core.rmem_max.
	if unix.SetsockoptInt(q.fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, socketBuffer) != nil {
		_ = unix.SetsockoptInt(q.fd, unix.SOL_SOCKET, unix.SO_RCVBUF, socketBuffer) // a smaller buffer works too
	}
	err := errors.Join(
		unix.SetsockoptInt(q.fd, unix.SOL_NETLINK, unix.NETLINK_NO_ENOBUFS, 1), // the method dropped counts the overflows
		unix.SetsockoptInt(q.fd, unix.SOL_SOCKET, unix.SO_TIMESTAMP, 1),        // makes the kernel stamp arriving packets
	)
	for number := uint16(wholeQueues); err == nil && number <= lastQueue; number++ {
		err = q.bindQueue(number)
	}
	return err
}

// bindQueue binds and configures one of the kernel's queues, and checks the kernel's acknowledgement.
func (q *queue) bindQueue(number uint16) error {
	var flags byte
	if number < segmentQueues { // one of wholeQueues; with flagGSO, the kernel does not segment
		flags = flagGSO
	}
	copied := uint32(copyRange)
	if number >= natInQueue { // the NAT rewrites and sends the packet, and so needs all of its bytes
		copied = maxPacket
	}
	config := slices.Concat(
		appendAttribute(nil, configCommand, []byte{commandBind, 0, 0, 0}),
		appendAttribute(nil, configParams, append(binary.BigEndian.AppendUint32(nil, copied), copyPacket)),
		appendAttribute(nil, configMaxLen, binary.BigEndian.AppendUint32(nil, maxHeld)),
		appendAttribute(nil, configMask, []byte{0, 0, 0, flagGSO}), // selects the bits that configFlags sets or clears
		appendAttribute(nil, configFlags, []byte{0, 0, 0, flags}),
	)
	request := append(appendHeaders(nil, number, msgConfig, unix.NLM_F_ACK, len(config)), config...)
	if _, err := unix.Write(q.fd, request); err != nil {
		return err
	}
	if _, err := unix.Read(q.fd, q.received); err != nil { // the kernel has answered within the write
		return err
	}
	// The acknowledgement is a struct nlmsgerr, which begins with 0 or a negative errno.
	if code := int32(binary.NativeEndian.Uint32(q.received[unix.SizeofNlMsghdr:])); code != 0 {
		return unix.Errno(-code)
	}
	return nil
}

// appendHeaders appends struct nlmsghdr and struct nfgenmsg of a request to the queue with this number.
// The argument payload is the length of the attributes that follow.
func appendHeaders(b []byte, number, kind, flags uint16, payload int) []byte {
	b = binary.NativeEndian.AppendUint32(b, uint32(messageHeaders+payload))
	b = binary.NativeEndian.AppendUint16(b, kind)
	b = binary.NativeEndian.AppendUint16(b, unix.NLM_F_REQUEST|flags)
	b = append(b, 0, 0, 0, 0, 0, 0, 0, 0, unix.AF_UNSPEC, unix.NFNETLINK_V0) // the zeros are nlmsg_seq and nlmsg_pid
	return binary.BigEndian.AppendUint16(b, number)
}

// appendAttribute appends a netlink attribute, and pads it to a multiple of four bytes.
func appendAttribute(b []byte, kind uint16, value []byte) []byte {
	b = binary.NativeEndian.AppendUint16(b, uint16(unix.SizeofNlAttr+len(value)))
	b = binary.NativeEndian.AppendUint16(b, kind)
	padding := -len(value) & 3
	return append(append(b, value...), make([]byte, padding)...)
}

// packetID is the number of a queue in the upper 32 bits, and the ID of a packet within that queue in the lower.
type packetID uint64

func (id packetID) queue() uint16 { return uint16(id >> 32) }

// queued is a packet that waits for its verdict.
type queued struct {
	id      packetID
	size    int       // the length of the whole IP packet
	arrived time.Time // zero if the kernel has not stamped it
	head    []byte    // the first copyRange bytes, or the entire packet in a NAT queue; valid until the next read
}

// expectWholePackets enlarges the buffer for the messages of the NAT queues. Most pods never need that memory.
func (q *queue) expectWholePackets() {
	if len(q.received) < maxPacket {
		q.received = make([]byte, maxMessage+maxPacket)
	}
}

// read returns the next packet, or false if there is none.
func (q *queue) read() (queued, bool, error) {
	for {
		n, err := rawIO(unix.SYS_READ, q.fd, q.received)
		if errors.Is(err, unix.EAGAIN) {
			return queued{}, false, nil
		} else if err != nil {
			return queued{}, false, os.NewSyscallError("read NFQUEUE", err)
		}
		// Any other message is skipped. It says that a verdict came too late: the kernel has dropped the packet when its
		// interface went away.
		if p, ok := parseMessage(q.received[:n]); ok {
			return p, true, nil
		}
	}
}

// parseMessage decodes a netlink message from the kernel. If the message announces no queued packet, ok is false.
func parseMessage(b []byte) (p queued, ok bool) {
	if len(b) < messageHeaders || binary.NativeEndian.Uint16(b[4:]) != msgPacket { // nlmsg_type
		return p, false
	}
	number := binary.BigEndian.Uint16(b[messageHeaders-2:]) // res_id of struct nfgenmsg is the number of the queue
	for b = b[messageHeaders:]; len(b) >= unix.SizeofNlAttr; {
		length := int(binary.NativeEndian.Uint16(b))
		if length < unix.SizeofNlAttr || length > len(b) {
			break
		}
		switch kind, value := binary.NativeEndian.Uint16(b[2:]), b[unix.SizeofNlAttr:length]; {
		case kind == attrPacketHeader && len(value) >= 4:
			p.id = packetID(number)<<32 | packetID(binary.BigEndian.Uint32(value))
			ok = true
		case kind == attrTimestamp && len(value) == 16: // seconds and microseconds
			p.arrived = time.Unix(int64(binary.BigEndian.Uint64(value)), 1000*int64(binary.BigEndian.Uint64(value[8:])))
		case kind == attrPayload:
			p.head = value
			p.size = max(p.size, len(value))
		case kind == attrLength && len(value) == 4: // the kernel sends the full length only if it has cut off the payload
			p.size = int(binary.BigEndian.Uint32(value))
		}
		b = b[min(len(b), (length+3)&^3):] // attributes are padded to four bytes
	}
	return p, ok
}

// decide notes a verdict for the next flush.
func (q *queue) decide(id packetID, verdict uint32) {
	var header [8]byte
	binary.BigEndian.PutUint32(header[:], verdict)
	binary.BigEndian.PutUint32(header[4:], uint32(id))
	q.verdicts = appendHeaders(q.verdicts, id.queue(), msgVerdict, 0, unix.SizeofNlAttr+len(header))
	q.verdicts = appendAttribute(q.verdicts, attrVerdictHeader, header[:])
}

// flush sends the verdicts. The kernel delivers the accepted packets within the call.
func (q *queue) flush() error {
	if len(q.verdicts) == 0 {
		return nil
	}
	_, err := rawIO(unix.SYS_WRITE, q.fd, q.verdicts)
	q.verdicts = q.verdicts[:0]
	return os.NewSyscallError("write NFQUEUE", err)
}

// dropped counts the packets that found the queue or the socket full (seq_show in net/netfilter/nfnetlink_queue.c).
func (q *queue) dropped() (sum uint64) {
	const queueNumber, queueFull, socketFull = 0, 5, 6 // the columns of the file, which has a line for each queue
	for in := bufio.NewScanner(io.NewSectionReader(q.stats, 0, 1<<16)); in.Scan(); {
		fields := strings.Fields(in.Text())
		field := func(i int) uint64 {
			n, _ := strconv.ParseUint(fields[i], 10, 64) // the kernel writes only numbers
			return n
		}
		if len(fields) > socketFull && field(queueNumber) >= wholeQueues && field(queueNumber) <= lastQueue {
			sum += field(queueFull) + field(socketFull)
		}
	}
	return sum
}

// close unbinds the queues and closes the socket. Closing alone might leave the queues bound, because a child process
// has a copy of the socket until its exec.
func (q *queue) close() error {
	var messages []byte
	unbind := appendAttribute(nil, configCommand, []byte{commandUnbind, 0, 0, 0})
	for number := uint16(wholeQueues); number <= lastQueue; number++ {
		messages = append(appendHeaders(messages, number, msgConfig, 0, len(unbind)), unbind...)
	}
	_, _ = unix.Write(q.fd, messages) // after an error, the queues end with the socket
	return errors.Join(unix.Close(q.fd), q.stats.Close())
}
