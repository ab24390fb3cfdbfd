package hostnet

import (
	"encoding/binary"
	"net/netip"
	"syscall"

	"golang.org/x/sys/unix"
)

// minPrivateBits is the length of the shortest private prefix, fc00::/7. A shorter route stands for a default route.
const minPrivateBits = 7

// HasSpecificRoute reports whether the route that the kernel selects for an address is no default route, as
// `ip route get fibmatch` shows. It is false if the kernel does not say. Programs without a TUN device call it, so it
// uses no netlink library.
func HasSpecificRoute(to netip.Addr) bool {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	if unix.Sendto(fd, fibMatchRequest(to), 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}) != nil {
		return false
	}
	reply := make([]byte, 4096)
	n, _, err := unix.Recvfrom(fd, reply, unix.MSG_DONTWAIT) // the kernel has answered within Sendto
	if err != nil {
		return false
	}
	messages, err := syscall.ParseNetlinkMessage(reply[:n])
	if err != nil || len(messages) == 0 || messages[0].Header.Type != unix.RTM_NEWROUTE {
		return false
	}
	var route unix.RtMsg
	_, err = binary.Decode(messages[0].Data, binary.NativeEndian, &route)
	// A kernel without RTM_F_FIB_MATCH answers with a cloned host route.
	return err == nil && route.Flags&unix.RTM_F_CLONED == 0 && route.Dst_len >= minPrivateBits
}

// fibMatchRequest returns the RTM_GETROUTE message for an address (rtnetlink(7)).
func fibMatchRequest(to netip.Addr) []byte {
	address := to.AsSlice()
	request := struct {
		header      unix.NlMsghdr
		route       unix.RtMsg
		destination unix.RtAttr
	}{
		unix.NlMsghdr{Type: unix.RTM_GETROUTE, Flags: unix.NLM_F_REQUEST},
		unix.RtMsg{Family: unix.AF_INET6, Dst_len: uint8(to.BitLen()), Flags: unix.RTM_F_FIB_MATCH},
		unix.RtAttr{Type: unix.RTA_DST, Len: uint16(unix.SizeofRtAttr + len(address))},
	}
	if to.Is4() {
		request.route.Family = unix.AF_INET
	}
	request.header.Len = uint32(binary.Size(request) + len(address))
	b, _ := binary.Append(nil, binary.NativeEndian, request) // fails only for a type without a fixed size
	return append(b, address...)
}
