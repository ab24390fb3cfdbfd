//go:build linux

// Package capture writes the packets of a pod as a pcap file, at the times at which its programs send and receive them.
//
// The test bed emulates a WAN with a shaper, which delays or drops the packets that arrive in a pod's network namespace.
// A packet socket would see a packet when it arrives, before the shaper has acted. So nftables rules at the input and
// postrouting hooks of the pod's namespace pass copies to an NFLOG group.
package capture

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"sync/atomic"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Constants of linux/netfilter/nfnetlink_log.h.
const (
	messageConfig   = unix.NFNL_SUBSYS_ULOG<<8 | 1
	configCommand   = 1
	configMode      = 2
	configThreshold = 5
	configFlags     = 6
	commandBind     = 1
	copyPacket      = 2
	flagSequence    = 1

	attributePayload  = 9
	attributeSequence = 12
	headerSize        = 4 // struct nfgenmsg
)

// Options say what to capture.
type Options struct {
	Address    netip.Addr // the pod's IPv4 address
	Group      uint16     // the NFLOG group; no other capture of the pod may have it
	SnapLength int        // the most bytes that are written of a packet
	ExceptUDP  uint16     // a port whose packets are left out
}

// Capture is a running capture.
type Capture struct {
	options Options
	log     *netlink.Conn // receives the packets of the NFLOG group
	rules   *nftables.Conn
	table   *nftables.Table

	stopping        atomic.Bool // set by Stop
	done            chan error  // the result of writePackets
	packets, missed int         // the results of Stop; valid once done has delivered
}

// Start captures in the network namespace of the calling thread, until Stop.
func Start(o Options, out io.Writer) (_ *Capture, err error) {
	c := &Capture{options: o, done: make(chan error, 1)}
	if c.log, err = netlink.Dial(unix.NETLINK_NETFILTER, nil); err != nil {
		return nil, err
	}
	if err := c.bind(); err != nil {
		return nil, errors.Join(fmt.Errorf("bind an NFLOG group (needs the kernel module nfnetlink_log): %w", err), c.log.Close())
	}
	if c.rules, err = nftables.New(nftables.AsLasting()); err != nil {
		return nil, errors.Join(err, c.log.Close())
	}
	if err := c.addRules(); err != nil {
		return nil, errors.Join(fmt.Errorf("add nftables rules (needs the kernel module nft_log): %w", err), c.log.Close(),
			c.rules.CloseLasting())
	}
	go func() { c.done <- c.writePackets(out) }() // until Stop
	return c, nil
}

// bind subscribes c.log to the NFLOG group, and asks the kernel for the content and a sequence number of each packet.
func (c *Capture) bind() error {
	attributes := netlink.NewAttributeEncoder()
	attributes.ByteOrder = binary.BigEndian
	attributes.Uint8(configCommand, commandBind)
	copyRange := uint32(max(c.options.SnapLength, longestHeaders)) // hasUDPPort needs the headers, whatever SnapLength is.
	attributes.Bytes(configMode, append(binary.BigEndian.AppendUint32(nil, copyRange), copyPacket, 0))
	attributes.Uint32(configThreshold, 1) // the time of a packet is when we read it, so the kernel must not collect several
	attributes.Uint16(configFlags, flagSequence)
	data, err := attributes.Encode()
	if err != nil {
		return err
	}
	header := binary.BigEndian.AppendUint16([]byte{unix.AF_UNSPEC, unix.NFNETLINK_V0}, c.options.Group)
	_, err = c.log.Execute(netlink.Message{Header: netlink.Header{Type: messageConfig, Flags: netlink.Request | netlink.Acknowledge},
		Data: append(header, data...)})
	return errors.Join(err, c.log.SetReadBuffer(32<<20)) // the kernel lowers the size to net.core.rmem_max
}

// addRules adds the rules that copy the pod's packets to the NFLOG group, except for the pod's traffic with itself.
// The input rule tells that traffic by its source and not by the interface, because the shaper delivers some packets of
// other pods through the loopback interface.
//
//	in:  ip saddr != ADDRESS ip saddr != 127.0.0.0/8 log group GROUP
//	out: oif != lo log group GROUP
func (c *Capture) addRules() error {
	const loopback = 1 // LOOPBACK_IFINDEX of include/net/flow.h
	source := func(length uint32) expr.Any {
		return &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: sourceOffset, Len: length}
	}
	not := func(value ...byte) expr.Any { return &expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: value} }
	log := &expr.Log{Key: 1 << unix.NFTA_LOG_GROUP, Group: c.options.Group}
	c.table = c.rules.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: fmt.Sprint("planetmesh-capture-", c.options.Group)})
	add := func(name string, hook *nftables.ChainHook, rule ...expr.Any) {
		chain := &nftables.Chain{Table: c.table, Name: name, Type: nftables.ChainTypeFilter, Hooknum: hook,
			Priority: nftables.ChainPriorityFilter}
		c.rules.AddRule(&nftables.Rule{Table: c.table, Chain: c.rules.AddChain(chain), Exprs: rule})
	}
	// source(4) loads the whole source address, and source(1) its first byte.
	add("in", nftables.ChainHookInput, source(4), not(c.options.Address.AsSlice()...), source(1), not(127), log)
	add("out", nftables.ChainHookPostrouting, &expr.Meta{Key: expr.MetaKeyOIF, Register: 1},
		not(binary.NativeEndian.AppendUint32(nil, loopback)...), log)
	return c.rules.Flush()
}

// drainTime is how long a stopped capture waits for a further packet.
const drainTime = 50 * time.Millisecond

// writePackets writes the pcap file: its header, and then each packet of the NFLOG group. After Stop, it returns once no
// packet has arrived for drainTime. Gaps in the kernel's sequence numbers count as missed packets.
func (c *Capture) writePackets(out io.Writer) error {
	if _, err := out.Write(fileHeader(c.options.SnapLength)); err != nil {
		return err
	}
	var next uint32 // the sequence number that the next packet should have
	var record []byte
	for {
		if c.stopping.Load() {
			_ = c.log.SetReadDeadline(time.Now().Add(drainTime)) // If the socket is closed, Receive reports that.
		}
		messages, err := c.log.Receive()
		now := time.Now()
		switch {
		case errors.Is(err, unix.ENOBUFS):
			c.missed++ // The socket's buffer has overflowed by at least one packet. The next sequence number tells the rest.
			next++
		case errors.Is(err, os.ErrDeadlineExceeded):
			return nil
		case err != nil:
			return err
		}
		for _, m := range messages {
			packet, sequence := decode(m.Data)
			if packet == nil {
				continue
			}
			c.missed += int(int32(sequence - next)) // The signed difference also holds when the numbers wrap around.
			next = sequence + 1
			if hasUDPPort(packet, c.options.ExceptUDP) {
				continue
			}
			c.packets++
			record = appendRecord(record[:0], now, packet, c.options.SnapLength)
			if _, err := out.Write(record); err != nil {
				return err
			}
		}
	}
}

// decode returns the packet and the sequence number in an NFLOG message. packet is nil if the message has no IPv4 header.
func decode(message []byte) (packet []byte, sequence uint32) {
	attributes, err := netlink.NewAttributeDecoder(message[min(headerSize, len(message)):])
	if err != nil {
		return nil, 0
	}
	attributes.ByteOrder = binary.BigEndian
	for attributes.Next() {
		switch attributes.Type() {
		case attributePayload:
			packet = attributes.Bytes()
		case attributeSequence:
			sequence = attributes.Uint32()
		}
	}
	if len(packet) < shortestHeader {
		return nil, 0
	}
	return packet, sequence
}

// Stop returns how many packets were written, and how many were missed because the writer was too slow.
func (c *Capture) Stop() (packets, missed int, _ error) {
	c.rules.DelTable(c.table)
	err := errors.Join(c.rules.Flush(), c.rules.CloseLasting())
	c.stopping.Store(true)
	err = errors.Join(err, c.log.SetReadDeadline(time.Now().Add(drainTime)), <-c.done, c.log.Close())
	return c.packets, c.missed, err
}
