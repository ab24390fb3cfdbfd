package netstack

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"syscall"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"
	"gvisor.dev/gvisor/pkg/waiter"
)

// ErrNoIPv4 is returned for an IPv4 destination by a stack without an IPv4 address. It also matches
// syscall.ENETUNREACH. The text tells the operator the two ways in which a member gets an IPv4 prefix to announce.
var ErrNoIPv4 = fmt.Errorf("%w: this gateway has no IPv4 address, because it announces no IPv4 prefix; "+
	"an ephemeral member needs a ticket with a pool, and another member a grant of one address from an issuer", syscall.ENETUNREACH)

// DialContext connects to an address through the device. network is tcp, tcp4, tcp6, udp, udp4 or udp6. The host of the
// address is an IP address, or empty for the stack itself. A host name gives a *net.DNSError. Errors are
// *net.OpError, with ErrClosed, ErrNoIPv4, the error of ctx or a syscall.Errno inside.
func (s *Stack) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	to, err := resolve(network, address)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	conn, err := s.dial(ctx, network, to)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Addr: netAddr(network, to), Err: err}
	}
	return conn, nil
}

// dial returns a connected socket. For TCP, it waits for the end of the handshake.
func (s *Stack) dial(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	to, err := s.destination(network, to)
	if err != nil {
		return nil, err
	}
	// gVisor signals the end of a TCP handshake, successful or not, by making the endpoint writable.
	queue := new(waiter.Queue)
	ready, connected := waiter.NewChannelEntry(waiter.WritableEvents)
	queue.EventRegister(&ready)
	defer queue.EventUnregister(&ready)
	ep, err := s.endpoint(network, to.Addr(), queue, func(ep tcpip.Endpoint) error {
		// By itself, gVisor might select the address of a host on a proxied LAN as the source. A bind prevents that.
		if from := s.local.Load().dialSource(to.Addr()); from.IsValid() {
			if err := ep.Bind(fullAddress(netip.AddrPortFrom(from, 0))); err != nil {
				return syscallError("bind", err)
			}
		}
		err := ep.Connect(fullAddress(to))
		if _, started := err.(*tcpip.ErrConnectStarted); started { // This is EINPROGRESS: the handshake has begun.
			return nil
		}
		return syscallError("connect", err)
	})
	if err != nil {
		return nil, err
	}
	if isUDP(network) {
		local, _ := ep.GetLocalAddress() // never fails
		return s.newUDPConn(ep, queue, network, addrPort(local), to), nil
	}
	select {
	case <-ctx.Done():
		err = ctx.Err()
	case <-s.closing: // The check below sets the error.
	case <-connected:
		err = syscallError("connect", ep.LastError())
	}
	if isDone(s.closing) {
		err = ErrClosed
	}
	if err != nil {
		ep.Close()
		return nil, err
	}
	const inbound = false
	return s.newTCPConn(ep, queue, network, to, inbound), nil
}

// destination returns the address to send to, or an error if the stack has no address of that family. As in package
// net, the wildcard stands for this host: destination replaces it with the first assigned address.
func (s *Stack) destination(network string, to netip.AddrPort) (netip.AddrPort, error) {
	local := s.local.Load()
	onlyV4 := strings.HasSuffix(network, "4")
	v4 := to.Addr().Is4() || onlyV4
	if isWildcard(to.Addr()) {
		if v4 && !onlyV4 { // 0.0.0.0 falls back to IPv6 on a stack without an IPv4 address.
			v4 = local.firstAssigned(true).IsValid() // true: of IPv4
		}
		to = netip.AddrPortFrom(local.firstAssigned(v4), to.Port())
	}
	switch {
	case local.firstAssigned(v4).IsValid():
		return to, nil
	case v4:
		return to, ErrNoIPv4
	}
	return to, syscall.ENETUNREACH
}

// endpoint creates a gVisor endpoint for the family of addr and calls prepare with it. If prepare fails, the endpoint
// is closed again. A wildcard address gets a dual-stack endpoint, unless network names a family.
func (s *Stack) endpoint(network string, addr netip.Addr, queue *waiter.Queue, prepare func(tcpip.Endpoint) error) (tcpip.Endpoint, error) {
	s.opening.RLock()
	defer s.opening.RUnlock()
	if isDone(s.closing) {
		return nil, ErrClosed
	}
	transport := tcp.ProtocolNumber
	if isUDP(network) {
		transport = udp.ProtocolNumber
	}
	family := ipv6.ProtocolNumber
	specificV4 := addr.Is4() && !addr.IsUnspecified()
	if specificV4 || strings.HasSuffix(network, "4") {
		family = ipv4.ProtocolNumber
	}
	ep, err := s.stack.NewEndpoint(transport, family, queue)
	if err != nil {
		return nil, syscallError("socket", err)
	}
	ep.SocketOptions().SetV6Only(strings.HasSuffix(network, "6"))
	if err := prepare(ep); err != nil {
		ep.Close()
		return nil, err
	}
	return ep, nil
}

// resolve parses an address. An empty host gives the zero Addr with the port.
func resolve(network, address string) (netip.AddrPort, error) {
	if !isTCP(network) && !isUDP(network) {
		return netip.AddrPort{}, net.UnknownNetworkError(network)
	}
	if address == "" {
		return netip.AddrPort{}, nil
	}
	host, service, err := net.SplitHostPort(address)
	if err != nil {
		return netip.AddrPort{}, err
	}
	port, err := net.LookupPort(network, service)
	if err != nil {
		return netip.AddrPort{}, err
	}
	if host == "" {
		return netip.AddrPortFrom(netip.Addr{}, uint16(port)), nil
	}
	addr, err := netip.ParseAddr(host)
	if err != nil {
		return netip.AddrPort{}, &net.DNSError{Err: "names are not looked up inside of the mesh; use an address", Name: host, IsNotFound: true}
	}
	if addr.Zone() != "" {
		return netip.AddrPort{}, &net.AddrError{Err: "zones mean nothing inside of the mesh", Addr: host}
	}
	return netip.AddrPortFrom(addr.Unmap(), uint16(port)), checkFamily(network, addr.Unmap())
}

// checkFamily returns an error if network names a family and addr is of the other family. "::" suits every network.
func checkFamily(network string, addr netip.Addr) error {
	if addr == netip.IPv6Unspecified() {
		return nil
	}
	lacksV4 := strings.HasSuffix(network, "4") && !addr.Is4()
	lacksV6 := strings.HasSuffix(network, "6") && !addr.Is6()
	if lacksV4 || lacksV6 {
		return &net.AddrError{Err: "not an address of " + network, Addr: addr.String()}
	}
	return nil
}

func netAddr(network string, a netip.AddrPort) net.Addr {
	if isUDP(network) {
		return net.UDPAddrFromAddrPort(a)
	}
	return net.TCPAddrFromAddrPort(a)
}

func isTCP(network string) bool { return network == "tcp" || network == "tcp4" || network == "tcp6" }
func isUDP(network string) bool { return network == "udp" || network == "udp4" || network == "udp6" }
