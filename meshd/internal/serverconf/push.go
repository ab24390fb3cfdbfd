package serverconf

import (
	"fmt"
	"slices"
	"strings"
)

// pushed returns the options of the "push" lines.
func (r *reader) pushed() (options []string) {
	for _, o := range r.all("push") {
		option := strings.Join(o.Args, " ")
		// A comma separates the options in the server's PUSH_REPLY message.
		if strings.Contains(option, ",") || len(option) > maxWord {
			r.refuse(o, "a pushed option is too long or has a comma", "correct the line")
		}
		options = append(options, option)
	}
	return options
}

// readPush builds the list of pushed options in the order of options_postprocess_mutate: first the "push" lines, and then
// the options that server-ipv6, server, keepalive and tcp-nodelay imply. It also sets the server's own ping timers.
func (r *reader) readPush() {
	s := r.server
	push := func(format string, args ...any) {
		s.defaults.Push = append(s.defaults.Push, fmt.Sprintf(format, args...))
	}
	s.defaults.Push = r.pushed()
	if r.has("server-ipv6") {
		push("tun-ipv6")
	}
	if o := r.last("server"); o.isSet() && len(s.Interface.Addresses) > 0 {
		own := s.Interface.Addresses[0].Addr()
		// A client needs a route to the server, and with client-to-client also to the other clients. With the topology subnet,
		// the client has the whole subnet on its link, and needs only the next hop for pushed routes.
		// With p2p, the server is the peer of the client's interface.
		switch {
		case r.topology() == topologySubnet:
			push("route-gateway %v", own)
		case s.ClientToClient:
			push("route %s %s", o.Args[0], o.Args[1])
		case r.topology() == topologyNet30:
			push("route %v", own)
		}
		push("topology %s", r.topology())
	}
	s.Ping = r.seconds(r.last("ping"), 0, 0)
	s.PingRestart = r.seconds(r.last("ping-restart", "ping-exit"), 0, 0)
	// "keepalive INTERVAL TIMEOUT" sets the timers of both sides. The server waits twice as long as the clients, so that a
	// client notices a timeout first.
	if o := r.last("keepalive"); o.isSet() && !slices.Equal(o.Args, []string{"0", "0"}) {
		s.Ping = r.seconds(o, 0, 0)
		timeout := r.seconds(o, 1, 0)
		s.PingRestart = 2 * timeout
		push("ping %.0f", s.Ping.Seconds())
		push("ping-restart %.0f", timeout.Seconds())
	}
	if r.has("tcp-nodelay") {
		push("socket-flags TCP_NODELAY")
	}
}
