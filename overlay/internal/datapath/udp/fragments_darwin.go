package udp

import "golang.org/x/sys/unix"

// allowFragments sets whether packets may be fragmented, with IP_DONTFRAG (netinet/in.h, since macOS 11) and
// IPV6_DONTFRAG (RFC 3542, section 11.2). Our sockets are not dual-stack, for which DF needs macOS 15
// (sys_conn_df_darwin.go in quic-go).
func allowFragments(fd uintptr, v6, allow bool) error {
	level := unix.IPPROTO_IP
	option := unix.IP_DONTFRAG
	forbidden := 1
	if v6 {
		level = unix.IPPROTO_IPV6
		option = unix.IPV6_DONTFRAG
	}
	if allow {
		forbidden = 0
	}
	return unix.SetsockoptInt(int(fd), level, option, forbidden)
}
