//go:build linux

package podshaper

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
)

// nat emulates a NAT router in front of a pod. It translates only the ports: its public address is the address of the
// pod, which every CNI plug-in routes.
type nat struct {
	options    natbox.Options
	translator *natbox.Box // belongs to the loop
}

// natFor returns a NAT with these options. If the options are unchanged, that is the current NAT, which keeps its mappings.
func (s *Shaper) natFor(options natbox.Options) (*nat, error) {
	if current := s.rules.Load().nat; current != nil && current.options == options {
		return current, nil
	}
	i := slices.IndexFunc(s.addresses, netip.Addr.Is4)
	if i < 0 {
		return nil, errors.New("a NAT needs an IPv4 address, and the pod has none")
	}
	if s.translated == nil {
		err := inNamespace(s.namespaceFile, func() (err error) {
			s.translated, err = openRawSocket(s.addresses[i])
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return &nat{options, natbox.New(s.addresses[i], options)}, nil
}

// translate handles a packet of a NAT queue. Probes measure the link, and so pass unchanged. IPv6 packets are dropped.
//
// translate drops the original packet, and sends the translation as a new packet through the raw socket. A verdict could
// carry the new content, but in a user namespace Linux 7.3 then drops the packet.
func (s *Shaper) translate(p queued) {
	n := s.rules.Load().nat
	if h, _ := parseHeader(p.head); n == nil || isProbe(h, p.size) {
		s.queue.decide(p.id, verdictAccept)
		return
	}
	translate := n.translator.PacketIn
	if p.id.queue() == natOutQueue {
		translate = n.translator.PacketOut
	}
	s.queue.decide(p.id, verdictDrop)
	if translate(p.head, time.Now()) != natbox.Passed {
		return
	}
	if err := s.translated.send(p.head); err != nil {
		s.dropped.Add(1)
	}
}
