package hostnet

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// IPS_SEEN_REPLY of linux/netfilter/nf_conntrack_common.h; TCP_CONNTRACK_ESTABLISHED and
// IP_CT_TCP_FLAG_BE_LIBERAL of nf_conntrack_tcp.h.
const (
	seenReply      = 1 << 1
	tcpEstablished = 3
	tcpLiberal     = 0x08
)

// CTA_NAT_SRC, CTA_NAT_DST, CTA_MARK_MASK, CTA_NAT_V4_MINIP and CTA_NAT_V6_MINIP of linux/netfilter/nfnetlink_conntrack.h.
const (
	ctaNATSource = 6
	ctaNATTarget = 13
	ctaMarkMask  = 21
	ctaNATAddr4  = 1
	ctaNATAddr6  = 4
)

// flowKey is a conntrack tuple.
type flowKey struct {
	from, to netip.AddrPort
	protocol uint8
}

func (k flowKey) reversed() flowKey { return flowKey{k.to, k.from, k.protocol} }

func (k flowKey) family() uint8 { return uint8(familyOf(k.from.Addr())) }

func (f Flow) key() flowKey { return flowKey{f.From, f.To, f.Connection().Protocol} }

// flowEntry is a parsed conntrack entry. original is the tuple of the initiator's packets before NAT, and reply is the
// tuple that the replies have when they arrive. With NAT, reply is therefore not the reverse of original.
type flowEntry struct {
	original, reply flowKey
	timeout         time.Duration
	open            bool    // a TCP connection is established and neither side has closed; always true for other protocols
	replied         bool    // both sides have sent
	liberal         bool    // sequence numbers are not checked
	zoned           bool    // the entry is not of zone 0
	offloaded       bool    // a flowtable forwards the packets
	helped          bool    // a conntrack helper reads the connection
	parent          flowKey // the connection whose helper has expected this connection
	midstreamMark   bool    // the entry has MarkMidstream
	parentDenied    bool    // the entry has MarkParentDenied
	labels          Labels
}

// midstream reports whether the mark or the label says that the entry began with a TCP segment without SYN.
func (e flowEntry) midstream() bool { return e.midstreamMark || e.labels&LabelMidstream != 0 }

func (e flowEntry) connection() Connection {
	return Connection{
		From: e.original.from.Addr(), To: e.original.to.Addr(), NATFrom: e.reply.to.Addr(), NATTo: e.reply.from.Addr(),
		FromPort: e.original.from.Port(), ToPort: e.original.to.Port(), Protocol: e.original.protocol, Unreplied: !e.replied,
	}
}

// Flows calls each for the UDP flows and the established TCP connections.
func (Conntrack) Flows(each func(Flow)) error { return flowsOf(unix.AF_UNSPEC, each) }

// IPv6Flows is Flows for IPv6. The kernel does not transfer the other entries.
func (Conntrack) IPv6Flows(each func(Flow)) error { return flowsOf(unix.AF_INET6, each) }

func flowsOf(family uint8, each func(Flow)) error {
	return listFlows(family, func(e flowEntry) {
		f := Flow{
			From: e.original.from, To: e.original.to, TCP: e.original.protocol == unix.IPPROTO_TCP,
			Midstream: e.midstream(), Unreplied: !e.replied, Timeout: e.timeout,
		}
		if e.hasParent() {
			f.Parent = Parent{From: e.parent.from, To: e.parent.to, TCP: e.parent.protocol == unix.IPPROTO_TCP}
		}
		// Where the reply tuple is not the reverse of the original tuple, the flow is translated.
		if source := e.reply.to.Addr(); source != f.From.Addr() {
			f.NATFrom = source
		}
		if target := e.reply.from.Addr(); target != f.To.Addr() {
			f.NATTo = target
		}
		if ports := [2]uint16{e.reply.to.Port(), e.reply.from.Port()}; ports != [2]uint16{f.From.Port(), f.To.Port()} {
			f.NATPorts = ports
		}
		if e.open {
			each(f)
		}
	})
}

// Add makes the kernel track flows whose beginning another host has seen, such as the other gateway of a site.
// The kernel does not check their TCP sequence numbers. What Add does for a flow depends on the table:
//   - If the table has no entry, Add creates an entry.
//   - If the table has an entry of the same direction, Add clears its midstream state, and never shortens its timeout.
//   - If the table has an entry of the opposite direction, Add replaces that entry if it began in midstream, or if
//     Conntrack.Replaces says so. Otherwise the entry stays as it is.
//
// Add continues after an error, and returns the first error.
func (c Conntrack) Add(flows []Flow) (first error) {
	missing := make(map[flowKey]Flow, len(flows)) // the flows that need a new entry
	for _, f := range flows {
		missing[f.key()] = f
	}
	outdated := make(map[flowKey][]byte) // the attributes that update an entry of the same direction
	reversed := make(map[flowKey][]byte) // the attributes that delete an entry of the opposite direction
	err := listFlows(unix.AF_UNSPEC, func(e flowEntry) {
		if f, wanted := missing[e.original]; wanted {
			delete(missing, e.original)
			expiresSoon := e.timeout < f.Timeout/2
			checksSequence := f.TCP && !e.liberal
			if expiresSoon || checksSequence || e.midstream() {
				f.Timeout = max(f.Timeout, e.timeout)
				f.NATFrom, f.NATTo = netip.Addr{}, netip.Addr{} // the kernel refuses to change a translation
				outdated[e.original] = append(encodeFlow(f), encodeKnownInitiator(e)...)
			}
		} else if f, wanted := missing[e.reply]; wanted {
			if c.replacesOpposite(f, e) {
				// f stays in missing, so it is created after e has been deleted.
				reversed[e.original] = encodeTuple(nl.CTA_TUPLE_ORIG, e.original)
			} else {
				delete(missing, e.reply)
			}
		}
	})
	if err != nil {
		return err
	}
	// harmless is the error that the kernel returns if the entry has appeared or ended since the listing.
	send := func(key flowKey, operation, flags int, data []byte, harmless error) {
		if err := conntrack(key.family(), operation, flags|unix.NLM_F_ACK, data, nil); err != nil && !errors.Is(err, harmless) {
			first = cmp.Or(first, fmt.Errorf("add conntrack entry from %v to %v: %w", key.from, key.to, err))
		}
	}
	const create = unix.NLM_F_CREATE | unix.NLM_F_EXCL
	for key, data := range reversed {
		send(key, nl.IPCTNL_MSG_CT_DELETE, 0, data, unix.ENOENT)
	}
	for key, f := range missing {
		if f.Parent == (Parent{}) {
			send(key, nl.IPCTNL_MSG_CT_NEW, create, encodeFlow(f), unix.EEXIST)
		}
	}
	for key, f := range missing {
		if f.Parent == (Parent{}) {
			continue
		}
		// The kernel needs the entry of the parent, which may have ended, as a TFTP request does. The new entry keeps its tuple.
		parent := Flow{From: f.Parent.From, To: f.Parent.To, TCP: f.Parent.TCP, Timeout: time.Minute}
		hadEnded := conntrack(key.family(), nl.IPCTNL_MSG_CT_NEW, create|unix.NLM_F_ACK, encodeFlow(parent), nil) == nil
		send(key, nl.IPCTNL_MSG_CT_NEW, create, append(encodeFlow(f), encodeTuple(ctaParent, parent.key())...), unix.EEXIST)
		if hadEnded {
			send(key, nl.IPCTNL_MSG_CT_DELETE, 0, encodeTuple(nl.CTA_TUPLE_ORIG, parent.key()), unix.ENOENT)
		}
	}
	for key, data := range outdated {
		send(key, nl.IPCTNL_MSG_CT_NEW, 0, data, unix.ENOENT)
	}
	return first
}

// replacesOpposite reports whether f replaces e, which tracks the same connection in the opposite direction.
func (c Conntrack) replacesOpposite(f Flow, e flowEntry) bool {
	if e.midstream() {
		return true
	}
	return c.Replaces != nil && c.Replaces(f, e.replied)
}

// listFlows calls each for TCP and UDP in zone 0.
func listFlows(family uint8, each func(flowEntry)) error {
	err := listEntries(family, func(e flowEntry, _ []byte) {
		if p := e.original.protocol; (p == unix.IPPROTO_TCP || p == unix.IPPROTO_UDP) && !e.zoned {
			each(e)
		}
	})
	if err != nil {
		return fmt.Errorf("list conntrack entries: %w", err)
	}
	return nil
}

// parseFlow reads the attributes of linux/netfilter/nfnetlink_conntrack.h.
func parseFlow(m []byte) (e flowEntry) {
	e.original, e.reply = parseTuple(attribute(m, nl.CTA_TUPLE_ORIG)), parseTuple(attribute(m, nl.CTA_TUPLE_REPLY))
	tcp := attribute(attribute(m, nl.CTA_PROTOINFO), nl.CTA_PROTOINFO_TCP)
	e.timeout = time.Duration(bigEndian(attribute(m, nl.CTA_TIMEOUT))) * time.Second
	e.replied = bigEndian(attribute(m, nl.CTA_STATUS))&seenReply != 0
	e.open = e.original.protocol != unix.IPPROTO_TCP || bigEndian(attribute(tcp, nl.CTA_PROTOINFO_TCP_STATE)) == tcpEstablished
	flags := bigEndian(attribute(tcp, nl.CTA_PROTOINFO_TCP_FLAGS_ORIGINAL)) >> 8 // one byte of flags, then one byte of mask
	e.liberal = flags&tcpLiberal != 0
	e.zoned = attribute(m, nl.CTA_ZONE) != nil
	e.offloaded = bigEndian(attribute(m, nl.CTA_STATUS))&statusOffloaded != 0
	e.helped = attribute(m, ctaHelper) != nil
	if parent := attribute(m, ctaParent); parent != nil {
		e.parent = parseTuple(parent)
	}
	mark := Mark(bigEndian(attribute(m, nl.CTA_MARK)) & MarkMask)
	e.midstreamMark = mark == MarkMidstream
	e.parentDenied = mark == MarkParentDenied
	e.labels = parseLabels(attribute(m, ctaLabels))
	return e
}

func parseTuple(tuple []byte) flowKey {
	from, to := tupleAddresses(tuple)
	ports := attribute(tuple, nl.CTA_TUPLE_PROTO)
	return flowKey{
		from:     netip.AddrPortFrom(from, uint16(bigEndian(attribute(ports, nl.CTA_PROTO_SRC_PORT)))),
		to:       netip.AddrPortFrom(to, uint16(bigEndian(attribute(ports, nl.CTA_PROTO_DST_PORT)))),
		protocol: uint8(bigEndian(attribute(ports, nl.CTA_PROTO_NUM))),
	}
}

// encodeFlow returns the attributes that create or update the entry of a flow. The reply tuple is not translated,
// because the kernel applies CTA_NAT_SRC and CTA_NAT_DST to it.
func encodeFlow(f Flow) []byte {
	b := slices.Concat(encodeTuple(nl.CTA_TUPLE_ORIG, f.key()), encodeTuple(nl.CTA_TUPLE_REPLY, f.key().reversed()),
		leaf(nl.CTA_TIMEOUT, binary.BigEndian.AppendUint32(nil, uint32(f.Timeout/time.Second))),
		encodeNAT(ctaNATSource, f.NATFrom), encodeNAT(ctaNATTarget, f.NATTo))
	if !f.TCP {
		return b
	}
	return append(b, encodeLiberalTCP(leaf(nl.CTA_PROTOINFO_TCP_STATE, []byte{tcpEstablished}))...)
}

// encodeKnownInitiator returns the attributes that clear the mark and the labels of an entry that began in midstream.
// Add uses it once a Flow has confirmed which end has opened the connection.
// It clears only what the entry has, because other programs may use the bits of the mark, and the kernel refuses labels
// for an entry without room for them.
func encodeKnownInitiator(e flowEntry) (b []byte) {
	if e.midstreamMark {
		b = encodeMark(0)
	}
	if had := e.labels & (LabelMidstream | LabelPickedUp); had != 0 {
		b = append(b, encodeLabels(0, had)...)
	}
	return b
}

// encodeNAT returns the attribute that translates the source or the destination to an address, or nil for the zero address.
func encodeNAT(kind uint16, to netip.Addr) []byte {
	switch {
	case to.Is4():
		return nested(kind, leaf(ctaNATAddr4, to.AsSlice()))
	case to.Is6():
		return nested(kind, leaf(ctaNATAddr6, to.AsSlice()))
	}
	return nil
}

// encodeLiberalTCP returns the attribute that disables the check of sequence numbers in both directions.
// more are further attributes of CTA_PROTOINFO_TCP.
func encodeLiberalTCP(more ...[]byte) []byte {
	liberal := []byte{tcpLiberal, tcpLiberal} // flags, mask
	return nested(nl.CTA_PROTOINFO, nested(nl.CTA_PROTOINFO_TCP,
		append(more, leaf(nl.CTA_PROTOINFO_TCP_FLAGS_ORIGINAL, liberal), leaf(nl.CTA_PROTOINFO_TCP_FLAGS_REPLY, liberal))...))
}

// encodeMark returns the attributes that set the bits of MarkMask to mark, and leave the other bits alone.
func encodeMark(mark Mark) []byte {
	return slices.Concat(leaf(nl.CTA_MARK, binary.BigEndian.AppendUint32(nil, uint32(mark))), leaf(ctaMarkMask, binary.BigEndian.AppendUint32(nil, MarkMask)))
}

func encodeTuple(kind uint16, key flowKey) []byte {
	var source, destination uint16 = nl.CTA_IP_V4_SRC, nl.CTA_IP_V4_DST
	if key.from.Addr().Is6() {
		source, destination = nl.CTA_IP_V6_SRC, nl.CTA_IP_V6_DST
	}
	return nested(kind,
		nested(nl.CTA_TUPLE_IP, leaf(source, key.from.Addr().AsSlice()), leaf(destination, key.to.Addr().AsSlice())),
		nested(nl.CTA_TUPLE_PROTO, leaf(nl.CTA_PROTO_NUM, []byte{key.protocol}),
			leaf(nl.CTA_PROTO_SRC_PORT, binary.BigEndian.AppendUint16(nil, key.from.Port())),
			leaf(nl.CTA_PROTO_DST_PORT, binary.BigEndian.AppendUint16(nil, key.to.Port()))))
}
