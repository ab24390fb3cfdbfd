package hostnet

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// CTA_HELP, CTA_TUPLE_MASTER, and the messages and attributes of expectations in linux/netfilter/nfnetlink_conntrack.h.
const (
	ctaHelper = 5
	ctaParent = 14

	getExpectations   = unix.NFNL_SUBSYS_CTNETLINK_EXP<<8 | 1
	deleteExpectation = unix.NFNL_SUBSYS_CTNETLINK_EXP<<8 | 2
	ctaExpectParent   = 1
	ctaExpectTuple    = 2
)

// EndRelated ends what a conntrack helper has derived from the connections for which denied is true: the expectations
// that are pending, and the connections that were expected, such as the data connections of FTP.
func (Conntrack) EndRelated(denied func(parent Connection) bool) error {
	parents := make(map[flowKey]Connection)
	err := listEntries(unix.AF_UNSPEC, func(e flowEntry, _ []byte) {
		if e.helped {
			parents[e.original] = e.connection()
		}
		if _, listed := parents[e.parent]; e.hasParent() && !listed { // the parent may have left the table
			parents[e.parent] = flowEntry{original: e.parent, reply: e.parent.reversed()}.connection()
		}
	})
	if err == nil && len(parents) > 0 {
		isDenied := func(parent flowKey) bool {
			c, listed := parents[parent]
			return listed && denied(c)
		}
		err = deleteExpectations(isDenied) // first, so that no further connection begins
		_, deleteErr := changeEntries(unix.AF_UNSPEC, func(e flowEntry) (request, bool) {
			return request{operation: nl.IPCTNL_MSG_CT_DELETE}, e.hasParent() && isDenied(e.parent)
		})
		err = errors.Join(err, deleteErr)
	}
	if err != nil {
		return fmt.Errorf("end related connections: %w", err)
	}
	return nil
}

func (e flowEntry) hasParent() bool { return e.parent.from.Addr().IsValid() }

// deleteExpectations deletes the expectations of some parents.
func deleteExpectations(of func(parent flowKey) bool) error {
	type expectation struct {
		family uint8
		tuple  []byte
	}
	var selected []expectation
	err := netfilterRequest(unix.AF_UNSPEC, getExpectations, unix.NLM_F_DUMP, nil, func(m []byte) bool {
		m = m[min(len(m), nl.SizeofNfgenmsg):]
		if parent := parseTuple(attribute(m, ctaExpectParent)); of(parent) {
			selected = append(selected, expectation{parent.family(), nested(ctaExpectTuple, attribute(m, ctaExpectTuple))})
		}
		return true
	})
	for _, e := range selected {
		deleteErr := netfilterRequest(e.family, deleteExpectation, unix.NLM_F_ACK, e.tuple, nil)
		if !errors.Is(deleteErr, unix.ENOENT) { // the expectation has ended by itself
			err = errors.Join(err, deleteErr)
		}
	}
	return err
}
