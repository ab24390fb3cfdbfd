package udp

import "golang.org/x/sys/unix"

// allowFragments sets whether packets may be fragmented, with IP_DONTFRAG (netinet/in.h, since macOS 11) and
// IPV6_DONTFRAG (RFC 3542, section 11.2). Our sockets are not dual-stack, for which DF needs macOS 15
// (sys_conn_df_darwin.go in quic-go).
func allowFragments(fd uintptr, v6, may bool) error {
	level, option, forbidden := unix.IPPROTO_IP, unix.IP_DONTFRAG, 1
	if v6 {
		level, option = unix.IPPROTO_IPV6, unix.IPV6_DONTFRAG
	}
	if may {
		forbidden = 0
	}
	return unix.SetsockoptInt(int(fd), level, option, forbidden)
}
