package attach

import (
	"regexp"
	"slices"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// The host has its own routes through the interface of a server or a tunnel in place, and they would vanish with that
// interface. So when a reload restarts such a link, the new link takes the interface over from the old link.

// reopener is a Device whose interface can outlast it, as that of an openvpn.TUN can.
type reopener interface {
	Reopen(mtu int) (openvpn.Device, error)
}

// inPlaceLink is a link that can hand its interface over.
type inPlaceLink interface {
	link
	// handover returns the running state of the link. Its device is nil while the link has no interface.
	handover() handover
}

// handover is what a link in place leaves to its successor.
type handover struct {
	device  *shapedDevice  // of the old link
	held    openvpn.Device // keeps the interface while no link has it
	session session        // only of a tunnel
}

// handovers has the handovers of one reload, by the name of the entry.
type handovers map[string]handover

// holdInterfaces keeps the interfaces of those links in gone that have a successor in added, until release is called.
// It returns these links. The caller holds s.changing.
func (s *Set) holdInterfaces(gone []link, added []spec) (replaced []link, release func()) {
	all := make(handovers)
	for _, l := range gone {
		old, canHandOver := l.(inPlaceLink)
		if !canHandOver {
			continue
		}
		h, o := old.handover(), l.spec().openVPN
		if h.device == nil {
			continue
		}
		succeeds := func(w spec) bool { return sameInterface(o, w.openVPN, h.device.name) }
		claims := func(w spec) bool { return w.device() == h.device.name && !succeeds(w) } // another entry needs the name
		if !slices.ContainsFunc(added, succeeds) || slices.ContainsFunc(added, claims) {
			continue
		}
		device, canReopen := h.device.Device.(reopener)
		if !canReopen {
			continue
		}
		var err error
		if h.held, err = device.Reopen(o.Tunnel.MTU); err != nil {
			s.log.Warn("interface cannot be kept and is created again", "attachment", o.Name, "err", err)
			continue
		}
		all[o.Name] = h
		replaced = append(replaced, l)
	}
	s.handovers.Store(&all)
	return replaced, func() {
		s.handovers.Store(new(handovers))
		for name, h := range all {
			if err := h.held.Close(); err != nil {
				s.log.Warn("interface not closed", "attachment", name, "err", err)
			}
		}
	}
}

// sameInterface reports whether two entries are one server or tunnel in place, with the same interface and addresses.
// With other addresses, the host's routes through the interface would lose their next hops anyway. running is the name that the
// interface of a has.
func sameInterface(a, b *conf.OpenVPN, running string) bool {
	hasFile := func(o *conf.OpenVPN) bool { return o != nil && o.Original() != nil && o.Original().File != nil }
	if !hasFile(a) || !hasFile(b) {
		return false
	}
	x, y := a.Original().File.Interface, b.Original().File.Interface
	sameAddresses := x.Peer == y.Peer && slices.Equal(x.Addresses, y.Addresses)
	sameKind := a.InPlace() == b.InPlace()
	sameName := b.Device == running || b.Device == serverconf.DynamicDevice && dynamicName.MatchString(running)
	return a.Name == b.Name && sameKind && sameName && sameAddresses
}

// dynamicName matches the names that the kernel can choose for serverconf.DynamicDevice.
var dynamicName = regexp.MustCompile(`^tun\d+$`)

// createDevice returns the interface that a reload holds for an entry, or else a new interface.
func (s *Set) createDevice(o *conf.OpenVPN) (openvpn.Device, error) {
	if held, ok := (*s.handovers.Load())[o.Name].held.(reopener); ok {
		return held.Reopen(o.Tunnel.MTU)
	}
	return s.cfg.Device(o.Device, o.Tunnel.MTU)
}
