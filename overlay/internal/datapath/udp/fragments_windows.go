package udp

import "golang.org/x/sys/windows"

// allowFragments sets whether packets may be fragmented. IP_PMTUDISC_DONT clears DF. IP_PMTUDISC_PROBE sets DF, and
// refuses only what exceeds the MTU of the interface (Microsoft Learn, "IPPROTO_IP socket options" and "IPPROTO_IPV6
// socket options").
func allowFragments(fd uintptr, v6, allow bool) error {
	level := windows.IPPROTO_IP
	option := windows.IP_MTU_DISCOVER
	mode := windows.IP_PMTUDISC_PROBE
	if v6 {
		level = windows.IPPROTO_IPV6
		option = windows.IPV6_MTU_DISCOVER
	}
	if allow {
		mode = windows.IP_PMTUDISC_DONT
	}
	return windows.SetsockoptInt(windows.Handle(fd), level, option, mode)
}
