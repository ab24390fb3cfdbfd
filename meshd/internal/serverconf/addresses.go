package serverconf

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// The options "server", "server-ipv6" and "keepalive" are shorthands, which this file expands as OpenVPN's helper.c does.
// For example, "server 10.8.0.0 255.255.255.0" gives the server 10.8.0.1, and the rest depends on the topology:
//
//	subnet       The interface has 10.8.0.1/24. The pool is 10.8.0.2 to 10.8.0.254.
//	net30, p2p   The interface has 10.8.0.1 with the peer 10.8.0.2, and the host routes 10.8.0.0/24 through that peer.
//	             The pool is 10.8.0.4 to 10.8.0.251.
//
// A configuration may also spell these settings out, with "mode server", "ifconfig" and "ifconfig-pool".

const (
	topologySubnet = "subnet"
	topologyNet30  = "net30"
	topologyP2P    = "p2p"
)

// topology returns the topology in effect. The default is net30. OpenVPN 2.7 defaults to subnet if the option "server" is set.
func (r *reader) topology() string {
	switch o := r.last("topology", "ifconfig-pool-linear"); {
	case o.Name == "topology":
		return o.Args[0]
	case o.isSet(): // ifconfig-pool-linear
		return topologyP2P
	case r.server.Version >= V27 && r.has("server"):
		return topologySubnet
	}
	return topologyNet30
}

// readAddresses reads the server's addresses, the pools and the routes. It stops early after a refusal, because the
// later steps need valid addresses.
func (r *reader) readAddresses() {
	r.allowOnly("topology", topologySubnet, topologyNet30, topologyP2P)
	refusals := len(r.Refusals) // the list grows beyond this length when a step below refuses an option
	origin := r.last("server")  // the option that gives the server its IPv4 address
	switch {
	case origin.isSet():
		r.readServer(origin)
	case r.has("ifconfig") && r.has("mode"):
		origin = r.last("ifconfig")
		r.readIfconfig(origin)
	default:
		r.refuse(Option{Name: "server"}, "the option is missing, and meshd needs an IPv4 subnet", "")
	}
	if len(r.Refusals) > refusals {
		return
	}
	r.readPool(origin)
	r.readAddresses6()
	if len(r.Refusals) == refusals && r.check(origin, r.server.Pool.Validate()) {
		r.readRoutes()
	}
}

// readServer expands "server NETWORK NETMASK [nopool]". The server takes the first host address of the subnet.
// With the topologies net30 and p2p, the pool excludes the first /30 and, in a subnet larger than /29, the last /30.
func (r *reader) readServer(o Option) {
	s := r.server
	subnet, err := parseNetwork(o.Args[0], o.Args[1])
	if err == nil && (subnet != subnet.Masked() || subnet.Bits() < 16 || subnet.Bits() > 29) {
		err = fmt.Errorf("%v is not a subnet of /16 to /29", subnet)
	}
	if !r.check(o, err) {
		return
	}
	base := subnet.Addr()
	broadcast := offset(base, 1<<(32-subnet.Bits())-1)
	s.Pool.Subnet = subnet
	s.noPool = o.arg(2) == "nopool"
	if r.topology() != topologySubnet {
		s.Interface.Addresses = []netip.Prefix{netip.PrefixFrom(offset(base, 1), 32)}
		s.Interface.Peer = offset(base, 2)
		s.Pool.First = offset(base, 4)
		s.Pool.Last = offset(broadcast, -4)
		if subnet.Bits() == 29 {
			s.Pool.Last = broadcast
		}
		return
	}
	s.Interface.Addresses = []netip.Prefix{netip.PrefixFrom(offset(base, 1), subnet.Bits())}
	s.Pool.First = offset(base, 2)
	s.Pool.Last = offset(broadcast, -1)
	if s.Version == V24 { // the pool of OpenVPN 2.4 ends one address earlier
		s.Pool.Last = offset(broadcast, -2)
	}
}

// readIfconfig reads the address of a server that has "mode server" and "ifconfig" instead of the option "server".
// Such a server has no pool unless readPool finds ifconfig-pool.
func (r *reader) readIfconfig(o Option) {
	s := r.server
	s.noPool = true
	// The second argument of ifconfig is a netmask with the topology subnet, and otherwise the address of the peer.
	if r.topology() == topologySubnet {
		own, err := parseNetwork(o.Args[0], o.Args[1])
		r.check(o, err)
		s.Interface.Addresses = []netip.Prefix{own}
	} else {
		s.Interface.Addresses = []netip.Prefix{netip.PrefixFrom(r.address(o, 0), 32)}
		s.Interface.Peer = r.address(o, 1)
	}
	own := s.Interface.Addresses[0]
	// openvpn.Pool needs a subnet of /16 to /29 even if the server assigns no dynamic addresses.
	s.Pool.Subnet = netip.PrefixFrom(own.Addr(), min(max(own.Bits(), 16), 29)).Masked()
}

// readPool sets the netmask or remote address that clients get, and applies the option ifconfig-pool. origin is the
// option "server" or "ifconfig". readPool follows ifconfig_pool_init and multi_select_virtual_addr.
func (r *reader) readPool(origin Option) {
	s := r.server
	own := s.Interface.Addresses[0]
	// The server pushes "ifconfig ADDRESS REMOTE" to each client. The meaning of REMOTE depends on the topology.
	switch r.topology() {
	case topologySubnet:
		s.defaults.Remote = netmask(own)
	case topologyP2P:
		s.defaults.Remote = own.Addr()
	default: // REMOTE stays zero, which stands for the other host of the client's /30
		s.Pool.Net30 = true
	}
	o := r.last("ifconfig-pool") // ifconfig-pool FIRST LAST [NETMASK]
	if !o.isSet() {
		return
	}
	if !s.noPool {
		r.refuse(o, origin.Name+" has a pool already", `add "nopool" to that line`)
	}
	first := r.address(o, 0)
	last := r.address(o, 1)
	if len(o.Args) > 2 && r.topology() == topologySubnet {
		s.defaults.Remote = r.address(o, 2)
	}
	if !first.IsValid() || !last.IsValid() {
		return // r.address has refused the option
	}
	reserved := 2     // the addresses at the start of a subnet that package openvpn never assigns
	if s.Pool.Net30 { // round the range outwards to whole /30 blocks
		first = netip.PrefixFrom(first, 30).Masked().Addr()
		last = offset(netip.PrefixFrom(last, 30).Masked().Addr(), 3)
		reserved = 4
	}
	// OpenVPN takes a bare range, but openvpn.Pool also needs a subnet around the range.
	// Widen the subnet until it contains the whole range after its reserved addresses.
	for bits := s.Pool.Subnet.Bits(); bits >= 16; bits-- {
		subnet := netip.PrefixFrom(first, bits).Masked()
		if subnet.Contains(last) && !first.Less(offset(subnet.Addr(), reserved)) {
			s.noPool = false
			s.Pool.Subnet = subnet
			s.Pool.First = first
			s.Pool.Last = last
			return
		}
	}
	r.refuse(o, fmt.Sprintf("meshd needs a pool within one /16, without the first %d addresses", reserved), "")
}

// readAddresses6 reads the server's IPv6 address and pool, from server-ipv6 or else from ifconfig-ipv6 and ifconfig-ipv6-pool.
func (r *reader) readAddresses6() {
	s := r.server
	var own, pool netip.Prefix // the address of pool is the first dynamic address
	if o := r.last("server-ipv6"); o.isSet() {
		subnet, err := parseNetwork6(o.Args[0])
		r.check(o, err)
		first := 0x1000                              // the offset of the pool in the subnet
		if subnet.Bits() >= 112 && s.Version > V24 { // in a small subnet, the pool directly follows the server's address
			first = 2
		}
		own = netip.PrefixFrom(offset(subnet.Addr(), 1), subnet.Bits())
		pool = netip.PrefixFrom(offset(subnet.Addr(), first), subnet.Bits())
	} else if o := r.last("ifconfig-ipv6"); o.isSet() {
		var err error
		own, err = parseNetwork6(o.Args[0])
		r.check(o, err)
		if o := r.last("ifconfig-ipv6-pool"); o.isSet() {
			pool, err = parseNetwork6(o.Args[0])
			r.check(o, err)
			// After 2.4, OpenVPN skips a first address whose host bits are all zero, which is the anycast address of the subnet.
			// OpenVPN looks only at the last 32 bits.
			hostPart := netip.PrefixFrom(pool.Addr(), max(pool.Bits(), 96))
			if hostPart == hostPart.Masked() && s.Version > V24 {
				pool = netip.PrefixFrom(pool.Addr().Next(), pool.Bits())
			}
		}
	}
	if own.IsValid() {
		s.Interface.Addresses = append(s.Interface.Addresses, own)
		s.defaults.Remote6 = own.Addr()
		s.defaults.Bits6 = own.Bits()
		s.Pool.Subnet6 = pool.Masked()
		s.Pool.First6 = pool.Addr()
	}
}

// readRoutes reads the routes that the host gets through the tunnel. It follows do_init_route_list and init_route.
func (r *reader) readRoutes() {
	s := r.server
	// The next hop of a route without its own gateway is route-gateway, or else the peer of the interface. With the topology
	// subnet, the interface has no peer, and the option "server" implies the address after the server's own address.
	gateway := s.Interface.Peer
	if o := r.last("route-gateway"); o.isSet() {
		gateway = r.address(o, 0)
	} else if !gateway.IsValid() && r.has("server") {
		gateway = s.Interface.Addresses[0].Addr().Next()
	}
	metric := r.number(r.last("route-metric"), 0, 0, 0, maxNumber)
	routes := r.all("route")
	// With the topologies net30 and p2p, "server NETWORK NETMASK" implies "route NETWORK NETMASK".
	if server := r.last("server"); server.isSet() && s.Interface.Peer.IsValid() {
		server.Args = server.Args[:2]
		routes = append(routes, server)
	}
	for _, o := range routes {
		r.readRoute4(o, gateway, metric)
	}
	for _, o := range r.all("route-ipv6") { // a route through a TUN interface has no gateway (add_route_ipv6)
		prefix, err := parseNetwork6(o.Args[0])
		if r.check(o, err) {
			route := core.TunnelRoute{Prefix: prefix.Masked(), Metric: r.number(o, 2, metric, 0, maxNumber)}
			s.Interface.Routes = append(s.Interface.Routes, route)
		}
	}
}

// readRoute4 adds the route of "route NETWORK [NETMASK [GATEWAY [METRIC]]]". gateway and metric are the defaults.
// It skips, with a warning, a route that OpenVPN cannot add either.
func (r *reader) readRoute4(o Option, gateway netip.Addr, metric int) {
	s := r.server
	route := core.TunnelRoute{Via: gateway, Metric: metric}
	var err error
	route.Prefix, err = parseNetwork(o.Args[0], o.arg(1))
	hasGateway := !slices.Contains([]string{"", "default", "vpn_gateway"}, o.arg(2))
	if hasGateway {
		route.Via, _ = parseAddress4(o.arg(2)) // a gateway that is no address is refused below, as outside the tunnel
	}
	if o.arg(3) != "default" {
		route.Metric = r.number(o, 3, metric, 0, maxNumber)
	}
	if !r.check(o, err) {
		return
	}
	// The kernel accepts only a next hop that is on the link: the interface's peer, or an address in the interface's subnet.
	onLink := route.Via.IsValid() && (route.Via == s.Interface.Peer || s.Interface.Addresses[0].Contains(route.Via))
	switch {
	case !hasGateway && !gateway.IsValid():
		r.warn(o, "the route has no gateway, so OpenVPN skips it too", "add route-gateway")
	case !onLink && !s.Pool.Subnet.Contains(route.Via): // the next hop is outside the tunnel
		r.refuse(o, "meshd adds only routes through the tunnel", "move the route to the network configuration of the host")
	case !onLink || route.Prefix != route.Prefix.Masked(): // the next hop is not on the link, or the prefix has host bits
		r.warn(o, "the kernel refuses this route, also to OpenVPN", "correct the network or the gateway")
	default:
		s.Interface.Routes = append(s.Interface.Routes, route)
	}
}

func netmask(p netip.Prefix) netip.Addr { return netip.AddrFrom4([4]byte(net.CIDRMask(p.Bits(), 32))) }

// offset returns the address n positions after a, for IPv4 and IPv6. n may be negative.
func offset(a netip.Addr, n int) netip.Addr {
	if !a.IsValid() {
		return a
	}
	b := a.As16()
	binary.BigEndian.PutUint64(b[8:], binary.BigEndian.Uint64(b[8:])+uint64(n))
	return netip.AddrFrom16(b).Unmap()
}
