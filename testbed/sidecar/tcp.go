package sidecar

import (
	"math"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// CongestionVariable has the congestion control of the pod's routes, which overrides that of the sysctl.
const CongestionVariable = "PLANET_CONGESTION_CONTROL"

// tcpSysctls are the sysctls below net.ipv4 that decide the rate of TCP on a long link (Linux: networking/ip-sysctl.rst).
var tcpSysctls = []string{
	"tcp_congestion_control", "tcp_rmem", "tcp_wmem", "tcp_slow_start_after_idle", "tcp_sack", "tcp_ecn", "tcp_timestamps",
}

// readTCPSettings returns the settings of the pod, by the last parts of the names of their sysctls.
func readTCPSettings() map[string]string {
	settings := map[string]string{}
	for _, name := range tcpSysctls {
		if text, err := os.ReadFile("/proc/sys/net/ipv4/" + name); err == nil {
			settings[name] = strings.Join(strings.Fields(string(text)), " ")
		}
	}
	if algorithm := os.Getenv(CongestionVariable); algorithm != "" {
		settings["tcp_congestion_control"] = algorithm
	}
	for name, option := range map[string]int{"wmem_max": unix.SO_SNDBUF, "rmem_max": unix.SO_RCVBUF} {
		if limit, err := bufferLimit(option); err == nil {
			settings[name] = strconv.Itoa(limit)
		}
	}
	return settings
}

// bufferLimit returns net.core.wmem_max or rmem_max of the machine. Not every kernel shows these sysctls to a pod.
func bufferLimit(option int) (int, error) {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	if err != nil {
		return 0, err
	}
	defer func() { _ = unix.Close(socket) }()
	if err := unix.SetsockoptInt(socket, unix.SOL_SOCKET, option, math.MaxInt32); err != nil {
		return 0, err
	}
	size, err := unix.GetsockoptInt(socket, unix.SOL_SOCKET, option)
	return size / 2, err // the kernel doubles the value (socket(7))
}
