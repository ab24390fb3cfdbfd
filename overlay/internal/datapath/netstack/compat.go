package netstack

import (
	"reflect"

	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"
)

// gVisor has no stable API, and a program's other dependencies may select a newer version than our go.mod does. This
// file covers the differences, and .ci/newer-gvisor checks the result.

// udpHandler is the handler of udp.NewForwarder. In newer versions, the handler reports whether it took the datagram.
type udpHandler interface {
	~func(*udp.ForwarderRequest) | ~func(*udp.ForwarderRequest) bool
}

// newUDPForwarder calls create, which is udp.NewForwarder, with a handler that takes every datagram.
func newUDPForwarder[H udpHandler](create func(*stack.Stack, H) *udp.Forwarder, s *stack.Stack, handle func(*udp.ForwarderRequest)) *udp.Forwarder {
	handler, want := reflect.ValueOf(handle), reflect.TypeFor[H]()
	if !handler.CanConvert(want) {
		handler = reflect.ValueOf(func(r *udp.ForwarderRequest) bool { handle(r); return true })
	}
	return create(s, handler.Convert(want).Interface().(H))
}
