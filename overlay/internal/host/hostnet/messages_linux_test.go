package hostnet

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"slices"
	"testing"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// message is a netlink message about a route, or another of that kind.
func message(kind uint16, table, mark byte) []byte {
	b := binary.NativeEndian.AppendUint32(nil, unix.SizeofNlMsghdr+unix.SizeofRtMsg)
	b = binary.NativeEndian.AppendUint16(b, kind)
	b = append(b, make([]byte, unix.SizeofNlMsghdr-len(b))...)
	return append(b, unix.AF_INET, 24, 0, 0, table, mark, 0, unix.RTN_UNICAST, 0, 0, 0, 0)
}

func TestOnlyRoutesThatAreReadMatter(t *testing.T) {
	bgp := message(unix.RTM_NEWROUTE, unix.RT_TABLE_MAIN, 186)
	policyDefault := message(unix.RTM_NEWROUTE, 220, unix.RTPROT_STATIC)
	policyDefault[unix.SizeofNlMsghdr+1] = 0 // the prefix length
	for _, tt := range []struct {
		name string
		b    []byte
		want bool
	}{
		{"route of an operator", message(unix.RTM_NEWROUTE, unix.RT_TABLE_MAIN, unix.RTPROT_STATIC), true},
		{"ours goes", message(unix.RTM_DELROUTE, unix.RT_TABLE_MAIN, RouteProtocol), true},
		{"route of a BGP daemon", bgp, false},
		{"route in another table", message(unix.RTM_NEWROUTE, 220, unix.RTPROT_STATIC), false},
		{"default route in another table", policyDefault, true},
		{"interface", message(unix.RTM_NEWLINK, 0, 0), true},
		{"an interface after routes", slices.Concat(bgp, bgp, message(unix.RTM_DELLINK, 0, 0)), true},
		{"cut off", bgp[:20], true},
	} {
		if got := new(mirror).isRelevant(tt.b); got != tt.want {
			t.Errorf("%s: %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestOnlyTheAdditionOfAnOwnRouteIsIgnored(t *testing.T) {
	route := func(kind, flags uint16, routeType byte, metric uint32) []byte {
		b := append(message(kind, unix.RT_TABLE_MAIN, RouteProtocol), leaf(unix.RTA_PRIORITY, nl.Uint32Attr(metric))...)
		binary.NativeEndian.PutUint32(b, uint32(len(b)))
		binary.NativeEndian.PutUint16(b[6:], flags)
		b[unix.SizeofNlMsghdr+7] = routeType
		return b
	}
	m := new(mirror)
	m.planned.Store(&map[routeKey]bool{{netip.MustParsePrefix("0.0.0.0/24"), RouteMetric}: true})
	for _, tt := range []struct {
		name string
		b    []byte
		want bool
	}{
		{"planned route", route(unix.RTM_NEWROUTE, unix.NLM_F_CREATE, unix.RTN_UNICAST, RouteMetric), false},
		{"guard route", route(unix.RTM_NEWROUTE, unix.NLM_F_CREATE, unix.RTN_UNREACHABLE, guardMetric), false},
		{"another metric", route(unix.RTM_NEWROUTE, unix.NLM_F_CREATE, unix.RTN_UNICAST, RouteMetric+1), true},
		{"planned route is replaced", route(unix.RTM_NEWROUTE, unix.NLM_F_REPLACE, unix.RTN_UNICAST, RouteMetric), true},
		{"planned route goes", route(unix.RTM_DELROUTE, 0, unix.RTN_UNICAST, RouteMetric), true},
		{"guard route goes", route(unix.RTM_DELROUTE, 0, unix.RTN_UNREACHABLE, guardMetric), true},
	} {
		if got := m.isRelevant(tt.b); got != tt.want {
			t.Errorf("%s: %v, want %v", tt.name, got, tt.want)
		}
	}
}

func FuzzMessages(f *testing.F) {
	f.Add(message(unix.RTM_NEWROUTE, unix.RT_TABLE_MAIN, 186), uint16(1))
	f.Add(wrapAttr(nl.CTA_TUPLE_ORIG, wrapAttr(nl.CTA_TUPLE_IP, wrapAttr(nl.CTA_IP_V4_SRC, []byte{10, 0, 0, 1}))), uint16(nl.CTA_TUPLE_ORIG))
	f.Fuzz(func(t *testing.T, b []byte, kind uint16) {
		new(mirror).isRelevant(b)
		parseFlow(b)
		if r, ok := parseRoute(b); ok {
			r.routes(nil)
		}
		kind &= nl.NLA_TYPE_MASK & 0xffff
		if a := attribute(b, kind); len(a) > len(b) {
			t.Errorf("attribute of %d bytes in %d", len(a), len(b))
		}
		if len(b) > 0 && len(b) < 1<<15 && !bytes.Equal(attribute(wrapAttr(kind, b), kind), b) {
			t.Error("what was written is not read")
		}
	})
}
