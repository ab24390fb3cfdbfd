// Package netstack is a userspace TCP/IP stack (gVisor) behind a WireGuard device, for
// programs that join a mesh without privileges. Programs get sockets that behave like those of
// package net; the device gets a tun.Device; the mesh's ACL is enforced between the two.
//
// The parts are:
//
//   - Sockets (socket.go, dial.go, listen.go, tcp.go, udp.go) add blocking calls and deadlines to gVisor's endpoints.
//   - The link (link.go) moves packets between gVisor and the device. On the way, packets pass the ACL (acl.go) and
//     segmentation or receive offload (gso.go, gro.go).
//   - address.go defines which addresses are local. A packet for a local address without a socket goes to the LAN
//     proxy or is rejected (unclaimed.go, lanproxy.go).
//   - clock.go, order.go and synctest.go serve only simulations in a testing/synctest bubble.
//
// Terms:
//
//   - The program is the Go program that uses the sockets. The gateway is this member of the mesh, and its peers are
//     the other members.
//   - The device is the WireGuard device, which reads and writes the stack's IP packets.
//   - An endpoint is a non-blocking socket of gVisor.
//   - A local address is an address for which the stack receives: the gateway's own overlay address, or an address of an
//     announced prefix. The assigned addresses are the few local addresses that are configured on gVisor's interface.
//     An address is in use if it is assigned, or if the program has bound a socket to it.
//
// Paths in comments that begin with pkg/ are gVisor's.
package netstack

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.zx2c4.com/wireguard/tun"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/icmp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	// nic is the only interface of the stack.
	nic tcpip.NICID = 1
	// windowScale is the TCP window scale (RFC 7323) that results from maxBuffer.
	windowScale = 8
	// maxBuffer is what the send and the receive buffer of a connection may grow to, 16 MiB. gVisor
	// offers half of it as its window: 440 Mbit/s at a round trip of 150 ms.
	maxBuffer = math.MaxUint16 << windowScale
	// timeWait replaces gVisor's 60 s, for which it keeps the whole endpoint of 7 kB. It is long enough
	// to acknowledge a repeated FIN. Timestamps (RFC 7323, section 5) reject older duplicates.
	timeWait = 3 * time.Second
)

// Stack is a network stack inside of this process, with TCP and UDP over IPv4 and IPv6. It answers
// ICMP echo requests. It reaches only what the peers of its device reach, and nothing on this host
// reaches it. Safe for concurrent use; everything that it handed out is closed with the device.
//
// It uses gVisor directly. The wrapper that comes with wireguard-go cannot change its addresses, and
// panics when it is closed while it sends.
type Stack struct {
	stack      *stack.Stack
	link       *link
	ipv4, ipv6 stack.NetworkEndpoint
	acl        acl
	memory     memory
	stepper    *stepper // nil outside of a testing/synctest bubble

	closing     chan struct{} // closed when the sockets end; packets still flow
	closed      chan struct{} // closed with the device
	shutdown    sync.Once
	undelivered error // result of Shutdown

	// opening is held for reading while an endpoint is created, and for writing while the channel closing is closed.
	// An endpoint that was created after that would never end.
	opening sync.RWMutex

	addressing sync.Mutex // held while local is replaced
	local      atomic.Pointer[localAddresses]

	lan atomic.Pointer[lanProxy] // nil while no LAN proxy runs

	mu        sync.Mutex                  // guards the rest; gVisor is not called under it
	conns     map[tcpip.Endpoint]*tcpConn // open, or closed and still sending
	listeners map[*tcpListener]struct{}
	opened    uint64 // the number of TCP connections so far
}

// ErrClosed is returned by a closed stack and its sockets. It also matches net.ErrClosed.
var ErrClosed = loop.ErrClosed

// New returns a stack with an MTU in bytes and with addresses as in SetAddresses.
// Closing its TUN closes it.
func New(mtu int, addresses []netip.Addr) (*Stack, error) {
	l := newLink(mtu)
	s := &Stack{
		stack: stack.New(stack.Options{
			NetworkProtocols:   []stack.NetworkProtocolFactory{ipv4.NewProtocol, ipv6.NewProtocol},
			TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocol, udp.NewProtocol, icmp.NewProtocol4, icmp.NewProtocol6},
			Clock:              newClock(l),
		}),
		link:      l,
		closing:   make(chan struct{}),
		closed:    make(chan struct{}),
		conns:     make(map[tcpip.Endpoint]*tcpConn),
		listeners: make(map[*tcpListener]struct{}),
	}
	s.local.Store(newLocalAddresses(nil, nil, nil)) // No address is local until SetAddresses.
	s.SetMemoryLimit(0)                             // Zero selects the default limit.
	s.stepper = startStepper(s.stack)
	if err := s.configure(); err != nil {
		return nil, errors.Join(fmt.Errorf("configure: %w", errno(err)), s.close())
	}
	if err := s.SetAddresses(addresses); err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

// configure sets gVisor's TCP options, and creates the interface with its default routes.
func (s *Stack) configure() (err tcpip.Error) {
	for _, option := range []tcpip.SettableTransportProtocolOption{
		new(tcpip.TCPSACKEnabled(true)),
		// No RACK: gVisor's loses a quarter of the throughput at a bottleneck (TestBottleneckIsFilled), and much CPU time.
		new(tcpip.TCPRecovery(0)),
		new(tcpip.TCPTimeWaitTimeoutOption(timeWait)),
		&tcpip.TCPSendBufferSizeRangeOption{Min: tcp.MinBufferSize, Default: minSendBuffer, Max: maxBuffer},
		&tcpip.TCPReceiveBufferSizeRangeOption{Min: tcp.MinBufferSize, Default: minReceiveBuffer, Max: maxBuffer},
	} {
		if err := s.stack.SetTransportProtocolOption(tcp.ProtocolNumber, option); err != nil {
			return err
		}
	}
	// Stack.probe tests whether a restarted peer still has a connection, by making gVisor send challenge ACKs (RFC 5961).
	// gVisor limits the rate of those ACKs. The limit must let each round of Stack.probe get its ACK.
	if err := s.stack.SetOption(stack.TCPInvalidRateLimitOption(firstProbePause / 2)); err != nil {
		return err
	}
	// These handlers get the packets that belong to no socket.
	s.stack.SetTransportProtocolHandler(tcp.ProtocolNumber, s.unclaimedTCP)
	s.stack.SetTransportProtocolHandler(udp.ProtocolNumber, s.unclaimedUDP)
	if err := s.stack.CreateNIC(nic, s.link); err != nil {
		return err
	}
	// With these two modes, gVisor receives for any address and sends from any address. localAddresses decides which
	// packets reach gVisor.
	if err := s.stack.SetPromiscuousMode(nic, true); err != nil {
		return err
	}
	if err := s.stack.SetSpoofing(nic, true); err != nil {
		return err
	}
	s.SetRouteMTUs(nil) // With nil, this installs only the default routes.
	if s.ipv4, err = s.stack.GetNetworkEndpoint(nic, ipv4.ProtocolNumber); err != nil {
		return err
	}
	s.ipv6, err = s.stack.GetNetworkEndpoint(nic, ipv6.ProtocolNumber)
	return err
}

// TUN returns the link of the stack, for one WireGuard device.
func (s *Stack) TUN() tun.Device { return &stackDevice{s: s} }

// SetRouteMTUs sets the MTU of the routes whose path MTU is below that of the stack. Existing connections
// keep their segment size.
func (s *Stack) SetRouteMTUs(mtus map[netip.Prefix]int) {
	var routes []tcpip.Route
	for p, mtu := range mtus {
		to := tcpip.AddressWithPrefix{Address: stackAddr(p.Addr()), PrefixLen: p.Bits()}
		ipHeader := header.IPv6MinimumSize // The MTU of a route excludes the IP header (Route.MTU, pkg/tcpip/stack/route.go).
		if p.Addr().Is4() {
			ipHeader = header.IPv4MinimumSize
		}
		routes = append(routes, tcpip.Route{Destination: to.Subnet(), NIC: nic, MTU: uint32(mtu - ipHeader)})
	}
	// The stack puts longer prefixes first.
	s.stack.SetRouteTable(append(routes,
		tcpip.Route{Destination: header.IPv4EmptySubnet, NIC: nic},
		tcpip.Route{Destination: header.IPv6EmptySubnet, NIC: nic}))
}

// close ends all connections and waits for gVisor's goroutines. It is called once.
func (s *Stack) close() error {
	s.EndSockets()
	s.lan.Load().stop()
	close(s.closed)
	s.stepper.stop()
	s.stack.RemoveNIC(nic) // nothing comes in any more
	s.stack.Close()
	s.link.Close()
	s.stack.Wait()
	close(s.link.events)
	return nil
}

// EndSockets makes all calls on sockets return ErrClosed, and refuses new sockets.
func (s *Stack) EndSockets() {
	s.opening.Lock()
	defer s.opening.Unlock()
	if !isDone(s.closing) {
		close(s.closing)
	}
}

func isDone(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
