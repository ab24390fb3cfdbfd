package core

import (
	"context"
	"net"
	"net/netip"
	"testing"
)

func TestOwnSocketOrAddressesMakeTheUnderlayVirtual(t *testing.T) {
	socket := Config{ListenPacket: func(context.Context, uint16) (net.PacketConn, error) { return nil, net.ErrClosed }}
	addresses := Config{LocalAddrs: func() []netip.Addr { return nil }}
	if !socket.virtualUnderlay() || !addresses.virtualUnderlay() || (Config{}).virtualUnderlay() {
		t.Error("want a virtual underlay, and so no port mapping, exactly with ListenPacket or LocalAddrs")
	}
}
