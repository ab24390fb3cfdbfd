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

// messages yields the messages of a netlink datagram. Each begins with a struct nlmsghdr: length, kind, flags and more.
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
			// The next message begins at the size rounded up to a multiple of four bytes.
			b = b[min(len(b), (size+unix.NLMSG_ALIGNTO-1)&^(unix.NLMSG_ALIGNTO-1)):]
		}
	}
}

// routeMessage is a struct rtmsg with its attributes (rtnetlink(7)). The netlink library parses these only in its own
// listings and subscriptions, and allocates for every route before it can be skipped.
type routeMessage struct {
	routeKey
	protocol, scope int
	kind            uint8 // rtm_type, such as RTN_UNICAST
	flags           uint32
	sourceSpecific  bool
	attributes      []byte
}

// routeKey identifies a route within a table: the kernel replaces a route with a new route of the same key.
type routeKey struct {
	prefix netip.Prefix
	metric int
}

// parseRoute parses the body of a route message. It returns false for the routes that the mirror does not keep:
//   - a route outside of the main table, and a cached route,
//   - a route that applies only to some TOS or source, unless that route is a default route.
func parseRoute(b []byte) (m routeMessage, ok bool) {
	if len(b) < unix.SizeofRtMsg {
		return m, false
	}
	family, bits, sourceBits, tos, table := b[0], int(b[1]), b[2], b[3], b[4] // the first fields of struct rtmsg
	m = routeMessage{protocol: int(b[5]), scope: int(b[6]), flags: binary.NativeEndian.Uint32(b[8:]), attributes: b[unix.SizeofRtMsg:]}
	m.kind = b[7]
	isIP := family == unix.AF_INET || family == unix.AF_INET6
	isCached := m.flags&unix.RTM_F_CLONED != 0
	if !isIP || table != unix.RT_TABLE_MAIN || isCached {
		return m, false
	}
	isConditional := sourceBits != 0 || tos != 0
	if isConditional && bits > 0 {
		return m, false
	}
	m.sourceSpecific = sourceBits != 0
	to, given := netip.AddrFromSlice(attribute(m.attributes, unix.RTA_DST))
	if !given { // a default route
		to = prefixOf(nil, int(family)).Addr()
	}
	m.prefix = netip.PrefixFrom(to, bits).Masked()
	m.metric = number(attribute(m.attributes, unix.RTA_PRIORITY))
	return m, m.prefix.IsValid()
}

// routes returns one HostRoute for each next hop that is not dead. names has the interface names by index.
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
	if hops == nil { // a single next hop is in the attributes of the route itself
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

// number reads an attribute of 32 bits, and caps the value so that it fits an int on every platform. A missing attribute yields 0.
func number(b []byte) int {
	if len(b) != 4 {
		return 0
	}
	return int(min(binary.NativeEndian.Uint32(b), math.MaxInt32))
}
