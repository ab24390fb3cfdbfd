package overlaytest

import (
	"net"
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
	"github.com/planetmesh/planetmesh/internal/emulation/natbox/natboxtest"
)

func TestNATsBehaveAsTheirKind(t *testing.T) {
	natboxtest.Run(t, func(t *testing.T, nats []natbox.Options) func(string, uint16) net.PacketConn {
		n := NewNetwork(Options{})
		var nat *NAT
		for i, o := range nats {
			options := NATOptions{Mapping: o.Mapping, Filtering: o.Filtering, Ports: o.Ports, Hairpin: o.Hairpin}
			if nat == nil {
				nat = n.NAT(outside, options)
				continue
			}
			nat = nat.NAT(netip.AddrFrom4([4]byte{100, 64, 0, byte(i)}), options)
		}
		hosts := map[string]*Host{
			"a": nat.Host(inside), "neighbour": nat.Host(inside.Next()), "b": n.Host(addr(1)), "c": n.Host(addr(2)),
		}
		return func(host string, port uint16) net.PacketConn { return mustListen(t, hosts[host], port) }
	})
}
