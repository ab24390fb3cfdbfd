//go:build linux

package netlab

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/planet"
)

// distances are links by the address that packets go to. They are replaced, never changed.
type distances map[netip.Addr]planet.Link

// SetDistances gives the hosts on a network the links of a planet between them, in place of
// earlier ones; the names in the table are those of hosts. No host sees more of it than what
// becomes of its packets. Between such hosts, Loss and MTU alone count of the sender's own Link.
// [planet.Planet.Play] calls it over time.
func (w *World) SetDistances(network string, table planet.Table) error {
	done, err := w.begin()
	if err != nil {
		return err
	}
	defer done()
	plugs := make(map[string]*cable)
	for _, spec := range w.topology.Hosts {
		if i := slices.IndexFunc(spec.Interfaces, func(i Iface) bool { return i.Net == network }); i >= 0 {
			plugs[spec.Name] = w.Host(spec.Name).cables[spec.Interfaces[i].Name]
		}
	}
	far := make(map[*cable]distances)
	for pair, link := range table {
		from, to := plugs[pair.From], plugs[pair.To]
		if from == nil || to == nil {
			return fmt.Errorf("link from %q to %q: want two hosts on network %q", pair.From, pair.To, network)
		}
		if err := link.Check(); err != nil {
			return fmt.Errorf("link from %s to %s: %w", pair.From, pair.To, err)
		}
		if far[from] == nil {
			far[from] = make(distances)
		}
		for _, a := range to.iface.Addrs {
			far[from][a.Addr()] = link
		}
	}
	w.linkMu.Lock()
	defer w.linkMu.Unlock()
	for _, c := range plugs {
		c.far = far[c]
		if err := c.rebuild(w.base); err != nil {
			return err
		}
	}
	return nil
}

const ethernetHeader = 14

// destination is where the IP packet in a frame goes; not valid if there is none.
func destination(frame []byte) netip.Addr {
	switch size := len(frame) - ethernetHeader; {
	case size >= 20 && binary.BigEndian.Uint16(frame[12:]) == unix.ETH_P_IP:
		return netip.AddrFrom4([4]byte(frame[ethernetHeader+16:]))
	case size >= 40 && binary.BigEndian.Uint16(frame[12:]) == unix.ETH_P_IPV6:
		return netip.AddrFrom16([16]byte(frame[ethernetHeader+24:]))
	}
	return netip.Addr{}
}
