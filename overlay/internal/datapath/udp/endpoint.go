package udp

import (
	"net"
	"net/netip"
	"strconv"
)

// Endpoint is a remote address and port, with a local source address. Reuse an Endpoint for the same destination,
// because the Endpoint remembers which send options (a GSO segment size, the source address) the kernel has refused.
type Endpoint struct {
	to      netip.AddrPort // unmapped
	scope   uint32         // the interface index of a link-local address
	source  netip.Addr     // if invalid, the kernel selects the source address
	tos     byte           // the TOS byte of the received datagram
	refused refusals
}

// EndpointOf returns an endpoint for which the kernel selects the source address.
func EndpointOf(to netip.AddrPort) *Endpoint { return NewEndpoint(to, netip.Addr{}) }

// NewEndpoint returns an endpoint with a source address. If source is invalid or no longer an address of this
// host, the kernel selects the source address.
func NewEndpoint(to netip.AddrPort, source netip.Addr) *Endpoint {
	addr := to.Addr().Unmap()
	return &Endpoint{
		to:     netip.AddrPortFrom(addr, to.Port()),
		scope:  scopeOf(addr.Zone()),
		source: usableSource(source),
	}
}

// usableSource returns source if packets can be sent from that address, and an invalid address otherwise.
func usableSource(source netip.Addr) netip.Addr {
	source = source.Unmap()
	if source.IsUnspecified() || source.IsMulticast() || source.IsLinkLocalUnicast() {
		return netip.Addr{} // needs an interface, or cannot be sent from
	}
	return source
}

// scopeOf returns the interface index of an IPv6 zone, or 0 if there is no such interface.
func scopeOf(zone string) uint32 {
	if zone == "" {
		return 0
	}
	if n, err := strconv.ParseUint(zone, 10, 32); err == nil {
		return uint32(n)
	}
	i, err := net.InterfaceByName(zone)
	if err != nil {
		return 0
	}
	return uint32(i.Index)
}

// AddrPort returns the remote address and port.
func (e *Endpoint) AddrPort() netip.AddrPort { return e.to }

// TOS is the TOS byte of the datagram that the endpoint came with. It has no effect on sending.
func (e *Endpoint) TOS() byte { return e.tos }

// ClearSrc does nothing: an endpoint belongs to the packet that it came with.
func (*Endpoint) ClearSrc() {}

// SrcToString returns SrcIP as text, or "" if the kernel selects the source address.
func (e *Endpoint) SrcToString() string {
	if !e.source.IsValid() {
		return ""
	}
	return e.source.String()
}

// SrcIP returns the source address for the endpoint. The address is invalid if the kernel selects the source.
func (e *Endpoint) SrcIP() netip.Addr { return e.source }

// DstToString is the address and port as text.
func (e *Endpoint) DstToString() string { return e.to.String() }

// DstToBytes returns the remote address and port as the input of a WireGuard cookie.
func (e *Endpoint) DstToBytes() []byte {
	b, _ := e.to.MarshalBinary() // never fails
	return b
}

// DstIP returns the remote address.
func (e *Endpoint) DstIP() netip.Addr { return e.to.Addr() }
