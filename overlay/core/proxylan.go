package core

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
)

// ProxyLAN serves the hosts of a LAN without privileges. For each TCP connection and UDP flow from the mesh to an
// address in prefixes, it calls dial, such as net.Dialer.DialContext, and copies the data. The hosts see this machine
// as the client. Only announced addresses receive traffic, the ACL applies, and a socket of Listen or ListenPacket
// takes precedence over the proxy. ICMP is not proxied.
//
// stop ends the proxy and resets its connections; so does Close. Only one proxy can run at a time. ProxyLAN needs
// DeviceNetstack, and otherwise returns ErrUnsupported.
func (m *Mesh) ProxyLAN(prefixes []netip.Prefix, dial func(ctx context.Context, network, address string) (net.Conn, error)) (stop func(), err error) {
	stack, err := m.stack()
	if err != nil {
		return nil, err
	}
	if dial == nil {
		return nil, errors.New("proxy LAN: want a dial function")
	}
	for _, p := range prefixes {
		if !p.IsValid() || p != p.Masked() || p.Overlaps(m.self.Block) {
			return nil, fmt.Errorf("proxy LAN %v: want a prefix without host bits, outside of the overlay addresses", p)
		}
	}
	stop, err = stack.ProxyLAN(slices.Clone(prefixes), dial)
	if err == nil {
		m.publisher.SetStandalone(false) // this machine is connected to the networks of its site
	}
	return stop, err
}
