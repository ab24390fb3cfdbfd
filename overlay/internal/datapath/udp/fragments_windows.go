package udp

import "golang.org/x/sys/windows"

// allowFragments sets whether packets may be fragmented. IP_PMTUDISC_DONT clears DF. IP_PMTUDISC_PROBE sets DF, and
// refuses only what exceeds the MTU of the interface (Microsoft Learn, "IPPROTO_IP socket options" and "IPPROTO_IPV6
// socket options").
func allowFragments(fd uintptr, v6, may bool) error {
	level, option, mode := windows.IPPROTO_IP, windows.IP_MTU_DISCOVER, windows.IP_PMTUDISC_PROBE
	if v6 {
		level, option = windows.IPPROTO_IPV6, windows.IPV6_MTU_DISCOVER
	}
	if may {
		mode = windows.IP_PMTUDISC_DONT
	}
	return windows.SetsockoptInt(windows.Handle(fd), level, option, mode)
}
