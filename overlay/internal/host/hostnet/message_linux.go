package hostnet

import (
	"encoding/binary"
	"iter"
	"math"
	"net/netip"

	"golang.org/x/sys/unix"
)

// netlinkMessage is one message of a datagram. Its kind is NLMSG_ERROR if the datagram is malformed.
type netlinkMessage struct {
	kind, flags uint16
	body        []byte
}

func messages(b []byte) iter.Seq[netlinkMessage] {
	return func(yield func(netlinkMessage) bool) {
		for len(b) >= unix.SizeofNlMsghdr {
			size := int(binary.NativeEndian.Uint32(b))
			if size < unix.SizeofNlMsghdr || size > len(b) {
				yield(netlinkMessage{kind: unix.NLMSG_ERROR})
				return
			}
			if !yield(netlinkMessage{binary.NativeEndian.Uint16(b[4:]), binary.NativeEndian.Uint16(b[6:]), b[unix.SizeofNlMsghdr:size]}) {
				return
			}
			b = b[min(len(b), (size+unix.NLMSG_ALIGNTO-1)&^(unix.NLMSG_ALIGNTO-1)):]
		}
	}
}

// routeMessage is a struct rtmsg with its attributes (rtnetlink(7)). The netlink library parses these only in its own
// listings and subscriptions, and allocates for every route before it can be skipped.
type routeMessage struct {
	routeKey
	protocol, scope int
	flags           uint32
	sourceSpecific  bool
	attributes      []byte
}

// routeKey is what the kernel replaces a route by.
type routeKey struct {
	prefix netip.Prefix
	metric int
}

// parseRoute accepts the routes of the main table. It leaves out cached ones, and those that apply only to packets with
// some TOS or source, unless they are default routes.
func parseRoute(b []byte) (m routeMessage, ok bool) {
	if len(b) < unix.SizeofRtMsg {
		return m, false
	}
	family, bits, conditional, table := b[0], int(b[1]), b[2] != 0 || b[3] != 0, b[4]
	m = routeMessage{protocol: int(b[5]), scope: int(b[6]), flags: binary.NativeEndian.Uint32(b[8:]), attributes: b[unix.SizeofRtMsg:]}
	if family != unix.AF_INET && family != unix.AF_INET6 || table != unix.RT_TABLE_MAIN || m.flags&unix.RTM_F_CLONED != 0 || conditional && bits > 0 {
		return m, false
	}
	m.sourceSpecific = b[2] != 0
	to, given := netip.AddrFromSlice(attribute(m.attributes, unix.RTA_DST))
	if !given {
		to = prefixOf(nil, int(family)).Addr()
	}
	m.prefix, m.metric = netip.PrefixFrom(to, bits).Masked(), number(attribute(m.attributes, unix.RTA_PRIORITY))
	return m, m.prefix.IsValid()
}

// routes returns the route once for each next hop that the kernel uses. names are those of the interfaces.
func (m routeMessage) routes(names map[int]string) (out []HostRoute) {
	r := HostRoute{
		Prefix: m.prefix, Metric: m.metric, Protocol: m.protocol, Scope: m.scope, SourceSpecific: m.sourceSpecific,
		Source: addrOf(attribute(m.attributes, unix.RTA_PREFSRC)),
		MTU:    number(attribute(attribute(m.attributes, unix.RTA_METRICS), unix.RTAX_MTU)),
	}
	add := func(flags uint32, link int, attributes []byte) {
		r.Interface, r.NextHop = names[link], addrOf(attribute(attributes, unix.RTA_GATEWAY))
		if via := attribute(attributes, unix.RTA_VIA); len(via) > 2 { // struct rtvia: family, address
			r.NextHop = addrOf(via[2:])
		}
		if flags&unix.RTNH_F_DEAD == 0 {
			out = append(out, r)
		}
	}
	hops := attribute(m.attributes, unix.RTA_MULTIPATH)
	if hops == nil {
		add(m.flags, number(attribute(m.attributes, unix.RTA_OIF)), m.attributes)
	}
	for len(hops) >= unix.SizeofRtNexthop { // struct rtnexthop: length, flags, weight, interface
		size := int(binary.NativeEndian.Uint16(hops))
		if size < unix.SizeofRtNexthop || size > len(hops) {
			break
		}
		add(uint32(hops[2]), number(hops[4:8]), hops[unix.SizeofRtNexthop:size])
		hops = hops[size:]
	}
	return out
}

// number reads an attribute of 32 bits, limited to what an int holds everywhere; 0 if it is missing.
func number(b []byte) int {
	if len(b) != 4 {
		return 0
	}
	return int(min(binary.NativeEndian.Uint32(b), math.MaxInt32))
}
