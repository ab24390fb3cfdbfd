//go:build linux

package podshaper

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"os"
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// From linux/netfilter/nfnetlink_conntrack.h.
const (
	ctGet = unix.NFNL_SUBSYS_CTNETLINK<<8 | 1 // IPCTNL_MSG_CT_GET

	ctaTupleOrig, ctaTupleReply                   = 1, 2
	ctaTupleIP, ctaTupleProto                     = 1, 2
	ctaIPv4Src, ctaIPv4Dst                        = 1, 2
	ctaIPv6Src, ctaIPv6Dst                        = 3, 4
	ctaProtoNum, ctaProtoSrcPort, ctaProtoDstPort = 1, 2, 3

	sizeofNfgenmsg = 4
)

var errNoEntry = errors.New("conntrack has no such entry")

// conntrack looks up single entries. The kernel marks its one reply with NLM_F_MULTI and sends no NLMSG_DONE
// (ctnetlink_fill_info), so netlink.Conn would wait for ever. The kernel answers within the system call that sends the
// request, so conntrack reads without waiting. Not safe for concurrent use.
type conntrack struct {
	fd    int
	reply [4096]byte
}

// openConntrack uses the table of the calling thread's namespace.
func openConntrack() (*conntrack, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_NETFILTER)
	return &conntrack{fd: fd}, os.NewSyscallError("socket", err)
}

func (c *conntrack) close() error { return unix.Close(c.fd) }

// replySource looks up the connection from client to server, and returns the source address of its reply tuple.
// If the node has translated the destination, that is the address of the real server.
func (c *conntrack) replySource(protocol uint8, client, server netip.AddrPort) (netip.Addr, error) {
	request, err := getRequest(protocol, client, server)
	if err != nil {
		return netip.Addr{}, err
	}
	if _, err := unix.Write(c.fd, request); err != nil {
		return netip.Addr{}, os.NewSyscallError("write", err)
	}
	n, err := unix.Read(c.fd, c.reply[:])
	if err != nil {
		return netip.Addr{}, os.NewSyscallError("read", err)
	}
	var reply netlink.Message
	if reply.UnmarshalBinary(c.reply[:n]) != nil || reply.Header.Type == netlink.Error || len(reply.Data) < sizeofNfgenmsg {
		return netip.Addr{}, errNoEntry
	}
	// The tuple has either an IPv4 or an IPv6 source, so the concatenation is the one address that exists.
	addresses := attribute(attribute(reply.Data[sizeofNfgenmsg:], ctaTupleReply), ctaTupleIP)
	source, ok := netip.AddrFromSlice(slices.Concat(attribute(addresses, ctaIPv4Src), attribute(addresses, ctaIPv6Src)))
	if !ok {
		return netip.Addr{}, errNoEntry
	}
	return source, nil
}

// getRequest encodes the netlink request for the entry whose original direction leads from client to server.
func getRequest(protocol uint8, client, server netip.AddrPort) ([]byte, error) {
	family, source, destination := byte(unix.AF_INET), uint16(ctaIPv4Src), uint16(ctaIPv4Dst)
	if client.Addr().Is6() {
		family, source, destination = unix.AF_INET6, ctaIPv6Src, ctaIPv6Dst
	}
	e := netlink.NewAttributeEncoder()
	e.ByteOrder = binary.BigEndian
	e.Nested(ctaTupleOrig, func(tuple *netlink.AttributeEncoder) error {
		tuple.Nested(ctaTupleIP, func(ip *netlink.AttributeEncoder) error {
			ip.Bytes(source, client.Addr().AsSlice())
			ip.Bytes(destination, server.Addr().AsSlice())
			return nil
		})
		tuple.Nested(ctaTupleProto, func(ports *netlink.AttributeEncoder) error {
			ports.Uint8(ctaProtoNum, protocol)
			ports.Uint16(ctaProtoSrcPort, client.Port())
			ports.Uint16(ctaProtoDstPort, server.Port())
			return nil
		})
		return nil
	})
	attributes, err := e.Encode()
	if err != nil {
		return nil, err
	}
	data := append([]byte{family, unix.NFNETLINK_V0, 0, 0}, attributes...)
	header := netlink.Header{Length: uint32(unix.NLMSG_HDRLEN + len(data)), Type: ctGet, Flags: netlink.Request}
	return netlink.Message{Header: header, Data: data}.MarshalBinary()
}

// attribute returns the value of a netlink attribute, or nil.
func attribute(list []byte, kind uint16) []byte {
	for d, err := netlink.NewAttributeDecoder(list); err == nil && d.Next(); {
		if d.Type() == kind {
			return d.Bytes()
		}
	}
	return nil
}
