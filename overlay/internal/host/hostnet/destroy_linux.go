package hostnet

import (
	"encoding/binary"
	"math"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// These are the offsets in struct inet_diag_msg, and the size of struct inet_diag_sockid (linux/inet_diag.h).
const (
	diagState  = 1
	diagID     = 4
	diagIDSize = 48
)

// DestroySocket aborts the socket of a TCP connection, as ss -K does, and reports whether this host had such a socket.
// The kernel needs CONFIG_INET_DIAG_DESTROY.
func DestroySocket(local, remote netip.AddrPort) bool {
	family := byte(unix.AF_INET6)
	if local.Addr().Is4() {
		family = unix.AF_INET
	}
	id := make([]byte, diagIDSize) // struct inet_diag_sockid: two ports, two addresses of 16 bytes, interface, cookie
	binary.BigEndian.PutUint16(id[0:], local.Port())
	binary.BigEndian.PutUint16(id[2:], remote.Port())
	copy(id[4:], local.Addr().AsSlice())
	copy(id[20:], remote.Addr().AsSlice())
	cookie := id[40:]
	binary.NativeEndian.PutUint64(cookie, math.MaxUint64) // INET_DIAG_NOCOOKIE
	request := func(operation int) ([][]byte, error) {
		r := nl.NewNetlinkRequest(operation, unix.NLM_F_ACK)
		allStates := []byte{0xff, 0xff, 0xff, 0xff}
		r.AddRawData(slices.Concat([]byte{family, unix.IPPROTO_TCP, 0, 0}, allStates, id)) // struct inet_diag_req_v2
		return r.Execute(unix.NETLINK_INET_DIAG, 0)
	}

	// The first request only looks the socket up. If there is no such connection, the kernel returns the listener of the port
	// (inet_diag_find_one_icsk in net/ipv4/inet_diag.c), which must not be destroyed.
	// The second request destroys the socket. It has the cookie from the reply, so that it finds the same socket.
	found, err := request(unix.SOCK_DIAG_BY_FAMILY)
	if err != nil || len(found) != 1 || len(found[0]) < diagID+diagIDSize {
		return false
	}
	if found[0][diagState] == unix.BPF_TCP_LISTEN {
		return false
	}
	copy(cookie, found[0][diagID+40:])
	_, err = request(unix.SOCK_DESTROY)
	return err == nil
}
