package hostnet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// IPS_OFFLOAD of linux/netfilter/nf_conntrack_common.h; CTA_NAT_PROTO, CTA_PROTONAT_PORT_MIN and CTA_PROTONAT_PORT_MAX of
// nfnetlink_conntrack.h.
const (
	statusOffloaded = 1 << 14
	ctaNATPorts     = 3
	ctaNATPortMin   = 1
	ctaNATPortMax   = 2
)

const (
	// flowtableDelay is how long a flowtable forwards a flow whose entry is deleted. Its garbage collector runs once a
	// second (nf_flow_offload_work_gc in net/netfilter/nf_flow_table_core.c).
	flowtableDelay = 1200 * time.Millisecond
	// replacedTimeout is the timeout of the entry that replaces an offloaded entry. Each packet renews it.
	replacedTimeout = time.Hour
)

// StopDenied keeps denied connections out of the flowtables of the host, which forward packets past the ACL.
//
// With hasFlowtable, it gives each denied entry MarkParentDenied and LabelParentDenied, for which a rule drops the packets
// before they are offloaded. Only a deletion ends an offloaded flow. StopDenied then creates the entry again, because the
// server's next packet would begin a flow in its own direction. It returns when the flowtables have dropped those flows.
//
// StopDenied always clears the mark and the label of an allowed entry. FollowParents has the entries with a parent.
// unmarked says that no other entry has the mark or the label, so that no further call is needed without a flowtable.
func (Conntrack) StopDenied(judge func(Connection) Verdict, hasFlowtable bool) (unmarked bool, _ error) {
	unmarked = !hasFlowtable
	var replacements, marks []entryRequest
	err := listEntries(unix.AF_UNSPEC, func(e flowEntry, m []byte) {
		verdict := e.verdict(judge)
		if e.hasParent() {
			verdict = Unfiltered
		} else if e.offloaded || e.parentDenied || e.labels&LabelParentDenied != 0 {
			unmarked = false
		}
		parentIsDenied := e.hasParent() && e.parentDenied
		switch {
		case e.offloaded && (verdict == Denied || parentIsDenied):
			replacements = append(replacements, replace(e, m)...)
		case verdict == Allowed || hasFlowtable:
			for _, attributes := range encodeParentVerdict(e, verdict) {
				marks = append(marks, request{nl.IPCTNL_MSG_CT_NEW, attributes}.addressedTo(e, m))
			}
		}
	})
	if err = errors.Join(err, sendMarks(slices.Concat(marks, replacements))); err != nil {
		return false, fmt.Errorf("stop denied connections: %w", err)
	}
	if len(replacements) > 0 {
		time.Sleep(flowtableDelay)
	}
	return unmarked, nil
}

// verdict judges the connection of an entry. If the initiator is unknown, a denial of either direction counts.
func (e flowEntry) verdict(judge func(Connection) Verdict) Verdict {
	reversed := flowEntry{original: e.reply, reply: e.original}
	if e.midstream() && e.labels&LabelPickedUp == 0 && judge(reversed.connection()) == Denied {
		return Denied
	}
	return judge(e.connection())
}

// replace returns the requests that delete an entry, and create it again as denied, with the same direction and NAT.
func replace(e flowEntry, listed []byte) []entryRequest {
	attributes := encodeFlow(Flow{
		From: e.original.from, To: e.original.to, TCP: e.original.protocol == unix.IPPROTO_TCP, Timeout: replacedTimeout,
	})
	if e.reply.to != e.original.from {
		attributes = append(attributes, encodeNATWithPort(ctaNATSource, e.reply.to)...)
	}
	if e.reply.from != e.original.to {
		attributes = append(attributes, encodeNATWithPort(ctaNATTarget, e.reply.from)...)
	}
	attributes = slices.Concat(attributes, encodeMark(MarkParentDenied), wrapAttr(nl.CTA_ZONE, attribute(listed, nl.CTA_ZONE)))
	return []entryRequest{
		request{operation: nl.IPCTNL_MSG_CT_DELETE}.addressedTo(e, listed),
		{request: request{nl.IPCTNL_MSG_CT_NEW, attributes}, family: e.original.family(), flags: unix.NLM_F_CREATE},
	}
}

func encodeNATWithPort(kind uint16, to netip.AddrPort) []byte {
	port := binary.BigEndian.AppendUint16(nil, to.Port())
	address := attribute(encodeNAT(kind, to.Addr()), kind)
	return nested(kind, address, nested(ctaNATPorts, leaf(ctaNATPortMin, port), leaf(ctaNATPortMax, port)))
}
