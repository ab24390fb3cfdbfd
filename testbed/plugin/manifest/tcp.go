package manifest

import (
	"fmt"
	"maps"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/testbed/pattern"
)

// The sysctls that spec.tcp sets (Linux: networking/ip-sysctl.rst).
const (
	CongestionControl = "net.ipv4.tcp_congestion_control"
	SendBuffer        = "net.ipv4.tcp_wmem"
	receiveBuffer     = "net.ipv4.tcp_rmem"
)

// The initial sizes of the buffers are the kernel's defaults.
const (
	initialSendBuffer    = 16 << 10
	initialReceiveBuffer = 128 << 10
)

// defaultTCP returns the default sysctls of a pod, which do not depend on the machine.
// The send buffer holds as much as a shaper can hold, which is more than 1 Gbit/s for 400 ms.
// The receive buffer is twice as large, because the kernel offers about half of that buffer as its window.
func defaultTCP() map[string]string {
	return map[string]string{
		CongestionControl: "cubic",
		SendBuffer:        buffer(initialSendBuffer, 64<<20),
		receiveBuffer:     buffer(initialReceiveBuffer, 128<<20),
	}
}

// buffer returns a value for tcp_wmem or tcp_rmem: the least, the initial and the largest size, in bytes.
func buffer(initial, largest int64) string { return fmt.Sprint(4096, min(initial, largest), largest) }

// IsCongestionControl reports whether a text is a valid name for an algorithm. Linux limits its length by TCP_CA_NAME_MAX.
var IsCongestionControl = pattern.Matcher(`^[a-z][a-z0-9_]{0,14}$`)

// readTCP gives all pods the sysctls of spec.tcp, except those that a pod sets itself.
func readTCP(r *yamldoc.Reader, run *Run, n *yaml.Node, field string) {
	var algorithm string
	var send, receive int64
	r.Mapping(n, field, "keys and values, such as {congestionControl: bbr}",
		yamldoc.Optional("congestionControl", r.Matched(&algorithm, "an algorithm, such as cubic, reno or bbr", IsCongestionControl)),
		yamldoc.Optional("sendBuffer", size(r, &send, 8<<10, 1<<30)),
		yamldoc.Optional("receiveBuffer", size(r, &receive, 8<<10, 1<<30)),
	)
	settings := map[string]string{}
	if algorithm != "" {
		settings[CongestionControl] = algorithm
	}
	if send > 0 {
		settings[SendBuffer] = buffer(initialSendBuffer, send)
	}
	if receive > 0 {
		settings[receiveBuffer] = buffer(initialReceiveBuffer, receive)
	}
	for _, w := range run.Workloads {
		for _, name := range slices.Sorted(maps.Keys(settings)) {
			if !w.SetsSysctl(name) {
				w.pod.ensure("spec", "securityContext").add("sysctls", Object{"name": name, "value": settings[name]})
			}
		}
	}
}

// SetsSysctl reports whether the spec of the workload's pods has a sysctl.
func (w Workload) SetsSysctl(name string) bool {
	return slices.ContainsFunc(w.pod.at("spec", "securityContext").list("sysctls"), func(s Object) bool { return s.text("name") == name })
}
