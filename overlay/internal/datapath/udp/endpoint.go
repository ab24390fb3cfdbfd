package udp

import (
	"net"
	"net/netip"
	"strconv"
)

// Endpoint is a remote address and port, and the local source address for it. Keep it for further
// sends to the same destination: it remembers which send options the kernel refused.
type Endpoint struct {
	to      netip.AddrPort // unmapped
	scope   uint32         // interface of a link-local address
	source  netip.Addr     // not valid: the kernel picks one
	tos     byte           // of the datagram that it came with
	refused refusals
}

// EndpointOf is an endpoint to which the kernel picks the source address.
func EndpointOf(to netip.AddrPort) *Endpoint { return NewEndpoint(to, netip.Addr{}) }

// NewEndpoint is an endpoint that packets leave for from source. If that is not
// valid, or no longer an address of this host, the kernel picks one.
func NewEndpoint(to netip.AddrPort, source netip.Addr) *Endpoint {
	addr := to.Addr().Unmap()
	return &Endpoint{to: netip.AddrPortFrom(addr, to.Port()), scope: scopeOf(addr.Zone()), source: usable(source)}
}

// usable is a source address that packets may be made to leave from, or none.
func usable(source netip.Addr) netip.Addr {
	source = source.Unmap()
	if source.IsUnspecified() || source.IsMulticast() || source.IsLinkLocalUnicast() {
		return netip.Addr{} // needs an interface, or cannot be sent from
	}
	return source
}

// scopeOf is the number of an interface by its name or number, 0 if there is none.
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

// AddrPort is where the endpoint leads.
func (e *Endpoint) AddrPort() netip.AddrPort { return e.to }

// TOS is the TOS byte of the datagram that the endpoint came with. It has no effect on sending.
func (e *Endpoint) TOS() byte { return e.tos }

// ClearSrc does nothing: an endpoint belongs to the packet that it came with.
func (*Endpoint) ClearSrc() {}

// SrcToString is SrcIP as text, empty if the kernel picks it.
func (e *Endpoint) SrcToString() string {
	if !e.source.IsValid() {
		return ""
	}
	return e.source.String()
}

// SrcIP is our address that packets to the endpoint leave from; not valid if the
// kernel picks it.
func (e *Endpoint) SrcIP() netip.Addr { return e.source }

// DstToString is the address and port as text.
func (e *Endpoint) DstToString() string { return e.to.String() }

// DstToBytes is what WireGuard's cookies are bound to.
func (e *Endpoint) DstToBytes() []byte {
	b, _ := e.to.MarshalBinary() // never fails
	return b
}

// DstIP is the address.
func (e *Endpoint) DstIP() netip.Addr { return e.to.Addr() }
