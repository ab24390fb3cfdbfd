package core

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

func TestOwnSocketOrAddressesMakeTheUnderlayVirtual(t *testing.T) {
	socket := Config{ListenPacket: func(context.Context, uint16) (net.PacketConn, error) { return nil, net.ErrClosed }}
	addresses := Config{LocalAddrs: func() []netip.Addr { return nil }}
	if !socket.virtualUnderlay() || !addresses.virtualUnderlay() || (Config{}).virtualUnderlay() {
		t.Error("want a virtual underlay, and so no port mapping, exactly with ListenPacket or LocalAddrs")
	}
}

func TestErrorsOfComponentsBecomePublicOnesWithTheSameText(t *testing.T) {
	inner := errors.Join(ErrClosed, errors.Join(&state.GrantError{}, &ca.OverlapError{Site: "two"}))
	err := publicError(inner)
	_, grant := errors.AsType[*GrantError](err)
	overlap, ok := errors.AsType[*OverlapError](err)
	if !grant || !ok || overlap.Site != "two" || !errors.Is(err, ErrClosed) || err.Error() != inner.Error() || publicError(nil) != nil {
		t.Errorf("got %#v", err)
	}
}
