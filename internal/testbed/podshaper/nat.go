//go:build linux

package podshaper

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
)

// nat translates the ports of a pod. Its public address is the address of the pod, which every CNI plug-in routes.
type nat struct {
	options natbox.Options
	box     *natbox.Box // belongs to the loop
}

// natFor returns the current NAT with its mappings if that NAT has the options, or else a new NAT.
func (s *Shaper) natFor(options natbox.Options) (*nat, error) {
	if current := s.rules.Load().nat; current != nil && current.options == options {
		return current, nil
	}
	i := slices.IndexFunc(s.addresses, netip.Addr.Is4)
	if i < 0 {
		return nil, errors.New("a NAT needs an IPv4 address, and the pod has none")
	}
	if s.translated == nil {
		err := inNamespace(s.file, func() (err error) {
			s.translated, err = openRawSocket(s.addresses[i])
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return &nat{options, natbox.New(s.addresses[i], options)}, nil
}

// translate decides on a packet of a NAT queue. Probes measure the link, and so pass unchanged. IPv6 packets are dropped.
//
// The translated packet is a new packet. A verdict could carry the new content, but in a user namespace Linux 7.3 then
// drops the packet.
func (s *Shaper) translate(p queued) {
	n := s.rules.Load().nat
	if h, _ := parseHeader(p.head); n == nil || isProbe(h, p.size) {
		s.queue.decide(p.id, verdictAccept)
		return
	}
	translate := n.box.PacketIn
	if p.id.queue() == natOutQueue {
		translate = n.box.PacketOut
	}
	s.queue.decide(p.id, verdictDrop)
	if translate(p.head, time.Now()) != natbox.Passed {
		return
	}
	if err := s.translated.send(p.head); err != nil {
		s.dropped.Add(1)
	}
}
