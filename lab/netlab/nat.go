package netlab

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
)

// NAT makes a host what home and office routers are for IPv4: packets that leave by Out carry the address of Out, and
// what arrives on Out to be forwarded is dropped unless it belongs to a connection from inside. IPv6 is filtered in
// the same way but its addresses stay. Packets for the router itself are not filtered.
type NAT struct {
	// Out is the name of the interface towards the outside.
	Out string
	// Ports is how source ports are chosen.
	Ports PortMapping
	// Kind, if there is one, makes the host a NAT of another kind than the kernel has: this program then translates all of
	// IPv4, by package natbox, and Ports counts nothing. It must be the only NAT of its host.
	Kind *natbox.Options
}

// PortMapping is how a NAT chooses the source port of what it masquerades.
type PortMapping int

const (
	// KeepPorts keeps the source port while it is free, so that one inner socket looks the same to all
	// destinations. Hole punching works with it. It is the zero value.
	KeepPorts PortMapping = iota
	// RandomPorts chooses a new port for every destination ("symmetric" NAT). Hole punching towards another NAT of
	// this kind does not work.
	RandomPorts
)

// String is "ports kept" or "ports random".
func (p PortMapping) String() string {
	if p == RandomPorts {
		return "ports random"
	}
	return "ports kept"
}

// faults says what is wrong with a NAT of a host.
func (n NAT) faults(h HostSpec) []string {
	var faults []string
	if n.Ports != KeepPorts && n.Ports != RandomPorts {
		faults = append(faults, fmt.Sprintf("no port mapping %d", int(n.Ports)))
	}
	if n.Kind == nil {
		return faults
	}
	if err := n.Kind.Validate(); err != nil {
		faults = append(faults, "Kind: "+strings.ReplaceAll(err.Error(), "\n", ", "))
	}
	if len(h.NAT) > 1 {
		faults = append(faults, "one with a Kind must be the only one")
	}
	if !n.public(h).IsValid() {
		faults = append(faults, fmt.Sprintf("%s has no IPv4 address to hide others behind", n.Out))
	}
	return faults
}

// public is the address that the NAT hides others behind.
func (n NAT) public(h HostSpec) netip.Addr {
	for _, i := range h.Interfaces {
		if i.Name == n.Out {
			return HostSpec{Interfaces: []Iface{i}}.Addr(false)
		}
	}
	return netip.Addr{}
}

// String is "NAT out of wan0, ports kept".
func (n NAT) String() string {
	if n.Kind != nil {
		return fmt.Sprintf("NAT out of %s, %v", n.Out, *n.Kind)
	}
	return fmt.Sprintf("NAT out of %s, %v", n.Out, n.Ports)
}

// WithoutUDP is a [HostSpec.Firewall] that lets no UDP out by an interface, neither the host's own nor what it forwards, as
// in offices where only the proxy and the resolver reach the internet.
func WithoutUDP(out string) string {
	var chains strings.Builder
	for _, hook := range []string{"forward", "output"} {
		fmt.Fprintf(&chains, "\tchain %s {\n\t\ttype filter hook %s priority filter; policy accept;\n"+
			"\t\toifname %q meta l4proto udp drop\n\t}\n", hook, hook, out)
	}
	return "table inet without_udp {\n" + chains.String() + "}\n"
}
