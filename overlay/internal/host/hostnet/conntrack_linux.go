package hostnet

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// maxRequests bounds what changeEntries keeps in memory at a time.
const maxRequests = 1 << 16

// Forget deletes the conntrack entries for which stale is true, and returns their number.
// The prefixes in to only select the address families to list, as for Revise.
func Forget(to []netip.Prefix, stale func(Connection) bool) (int, error) {
	return Conntrack{}.Revise(to, func(c Connection) Revision {
		if stale(c) {
			return Delete
		}
		return Keep
	})
}

// Revise applies to each conntrack entry the Revision that decide returns, and returns the number of changed entries.
// The prefixes in to only select the address families to list: decide sees every entry of those families.
func (Conntrack) Revise(to []netip.Prefix, decide func(Connection) Revision) (int, error) {
	if len(to) == 0 {
		return 0, nil
	}
	family := familyOf(to[0].Addr())
	if slices.ContainsFunc(to, func(p netip.Prefix) bool { return familyOf(p.Addr()) != family }) {
		family = unix.AF_UNSPEC // one listing for both families
	}
	// The second result says whether to send the request. It is false for Keep, and for Loosen if the kernel
	// already skips the check of the entry's sequence numbers.
	changed, err := changeEntries(uint8(family), func(e flowEntry) (request, bool) {
		revision := decide(e.connection())
		if revision == Loosen {
			return request{nl.IPCTNL_MSG_CT_NEW, encodeLiberalTCP()}, !e.liberal
		}
		return request{operation: nl.IPCTNL_MSG_CT_DELETE}, revision == Delete
	})
	if err != nil {
		return changed, fmt.Errorf("change conntrack entries: %w", err)
	}
	return changed, nil
}

// request is a ctnetlink request that changes or deletes one entry.
type request struct {
	operation  int
	attributes []byte // addressedTo adds the attributes that identify the entry
}

// entryRequest is a request whose attributes identify its entry.
type entryRequest struct {
	request
	family uint8
	flags  int // further flags of the netlink message
}

// addressedTo returns the request for an entry. listed are the attributes with which the kernel has listed that entry.
func (r request) addressedTo(e flowEntry, listed []byte) entryRequest {
	r.attributes = slices.Concat(entryName(listed), r.attributes)
	return entryRequest{request: r, family: e.original.family()}
}

// send reports whether the request has changed its entry. An entry that has ended by itself is no error.
func (r entryRequest) send() (changed bool, _ error) {
	err := conntrack(r.family, r.operation, r.flags|unix.NLM_F_ACK, r.attributes, nil)
	if errors.Is(err, unix.ENOENT) {
		return false, nil
	}
	return err == nil, err
}

// changeEntries sends the request that decide returns for each entry of a family, and returns how many entries it has changed.
// It collects at most maxRequests from one listing, sends them, and lists the table again if entries were left over.
// decide must therefore return false for an entry that it has changed before.
func changeEntries(family uint8, decide func(flowEntry) (_ request, send bool)) (changed int, _ error) {
	for {
		var requests []entryRequest
		more := false
		err := listEntries(family, func(e flowEntry, m []byte) {
			r, send := decide(e)
			if !send {
				return
			}
			if len(requests) == maxRequests {
				more = true
				return
			}
			requests = append(requests, r.addressedTo(e, m))
		})
		if err != nil {
			return changed, err
		}
		before := changed
		for _, r := range requests {
			ok, err := r.send()
			if err != nil {
				return changed, err
			}
			if ok {
				changed++
			}
		}
		if !more || changed == before { // without progress, another listing could repeat forever
			return changed, nil
		}
	}
}

// entryName extracts the attributes that identify a listed entry in a request: the original tuple and the zone.
func entryName(m []byte) []byte {
	tuple := wrapAttr(nl.CTA_TUPLE_ORIG, attribute(m, nl.CTA_TUPLE_ORIG))
	return slices.Concat(tuple, wrapAttr(nl.CTA_ZONE, attribute(m, nl.CTA_ZONE)))
}

// listEntries calls each with every entry of a family, and with the attributes of that entry.
func listEntries(family uint8, each func(e flowEntry, attributes []byte)) error {
	return listFiltered(family, nil, each)
}

// listFiltered is listEntries for the entries that the attributes in filter select. The kernel sends only those, but an older
// kernel ignores an attribute that it does not know.
func listFiltered(family uint8, filter []byte, each func(e flowEntry, attributes []byte)) error {
	// A listing visits every bucket of a hash table that all network namespaces share, which takes milliseconds.
	if count, err := os.ReadFile("/proc/sys/net/netfilter/nf_conntrack_count"); err == nil && string(count) == "0\n" {
		return nil
	}
	return conntrack(family, nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP, filter, func(m []byte) bool {
		m = m[min(len(m), nl.SizeofNfgenmsg):] // the attributes follow struct nfgenmsg
		if e := parseFlow(m); e.original.from.Addr().IsValid() && e.reply.to.Addr().IsValid() {
			each(e, m)
		}
		return true
	})
}

// conntrack is netfilterRequest for an operation on conntrack entries.
func conntrack(family uint8, operation, flags int, data []byte, each func([]byte) bool) error {
	return netfilterRequest(family, unix.NFNL_SUBSYS_CTNETLINK<<8|operation, flags, data, each)
}

// netfilterRequest sends a request to nf_conntrack_netlink, and repeats it after a transient error.
// It passes the reply messages to each, which may be nil, until each returns false.
func netfilterRequest(family uint8, kind, flags int, data []byte, each func([]byte) bool) error {
	if each == nil {
		each = func([]byte) bool { return true }
	}
	var err error
	for range dumpTries {
		r := nl.NewNetlinkRequest(kind, flags)
		r.AddData(&nl.Nfgenmsg{NfgenFamily: family, Version: nl.NFNETLINK_V0})
		r.AddRawData(data)
		if err = r.ExecuteIter(unix.NETLINK_NETFILTER, 0, each); !transient(err) {
			break
		}
	}
	return err
}

// tupleAddresses returns source and destination of a tuple (enum ctattr_tuple and
// ctattr_ip in linux/netfilter/nfnetlink_conntrack.h).
func tupleAddresses(tuple []byte) (src, dst netip.Addr) {
	ip := attribute(tuple, nl.CTA_TUPLE_IP)
	for _, kinds := range [][2]uint16{{nl.CTA_IP_V4_SRC, nl.CTA_IP_V4_DST}, {nl.CTA_IP_V6_SRC, nl.CTA_IP_V6_DST}} {
		if a, ok := netip.AddrFromSlice(attribute(ip, kinds[0])); ok {
			b, _ := netip.AddrFromSlice(attribute(ip, kinds[1]))
			return a, b
		}
	}
	return src, dst
}
