package hostnet

import (
	"encoding/binary"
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

// The requests for the statistics of each CPU, with CTA_STATS_INSERT and CTA_STATS_EXP_CREATE, in the same header.
const (
	getEntryStats        = unix.NFNL_SUBSYS_CTNETLINK<<8 | 4
	getExpectationStats  = unix.NFNL_SUBSYS_CTNETLINK_EXP<<8 | 3
	ctaStatsInsert       = 8
	ctaStatsExpectCreate = 2
)

// FollowParents extends the ACL's verdict for a connection to the connections that a conntrack helper derives from it.
//
// A helper reads a connection, the parent, such as the control connection of FTP. It registers an expectation for each
// further connection that the parent negotiates. The conntrack entry of such an expected connection names its parent.
//
// For a denied parent, FollowParents deletes the pending expectations, and sets MarkParentDenied and LabelParentDenied
// in the expected entries. For an allowed parent, it clears the mark and the label.
// It does not delete the expected entries, because the server's next datagram would then begin a flow in its own direction.
func (Conntrack) FollowParents(judge func(parent Connection) Verdict) error {
	var known relatedEntries
	found, err := anyExpected()
	if found && err == nil {
		known, err = listRelated()
	}
	if err == nil && len(known) > 0 {
		verdictOf := func(parent flowKey) Verdict { return judge(known.firstConnection(parent)) }
		isDenied := func(parent flowKey) bool { return verdictOf(parent) == Denied }
		err = deleteExpectations(isDenied) // first, so that no further connection begins
		err = errors.Join(err, markExpected(verdictOf))
	}
	if err != nil {
		return fmt.Errorf("update related connections: %w", err)
	}
	return nil
}

// anyExpected reports whether there is an expectation or an expected entry. It does not transfer the other entries, since
// Linux 5.15. The expectations come first, because an expectation may turn into an entry meanwhile.
func anyExpected() (found bool, _ error) {
	if neverExpected() { // a listing visits every bucket of the kernel's hash table, even if it transfers nothing
		return false, nil
	}
	err := netfilterRequest(unix.AF_UNSPEC, getExpectations, unix.NLM_F_DUMP, nil, func([]byte) bool {
		found = true
		return true
	})
	if found || err != nil {
		return found, err
	}
	const statusExpected = 1 << 0 // IPS_EXPECTED of linux/netfilter/nf_conntrack_common.h
	filter := leaf(nl.CTA_STATUS, binary.BigEndian.AppendUint32(nil, statusExpected))
	err = listFiltered(unix.AF_UNSPEC, filter, func(e flowEntry, _ []byte) { found = found || e.hasParent() })
	return found, err
}

// neverExpected reports whether the statistics of this network namespace rule out an expectation and an expected entry.
// Such an entry needs an expectation, or a program like conntrackd that inserts it (nf_conntrack_hash_check_insert in
// net/netfilter/nf_conntrack_core.c). The kernel counts both, and never resets the counters.
func neverExpected() bool {
	return isZeroOnAllCPUs(getExpectationStats, ctaStatsExpectCreate) && isZeroOnAllCPUs(getEntryStats, ctaStatsInsert)
}

// isZeroOnAllCPUs reads a counter of conntrack's statistics. The result is false if the kernel does not report that counter.
func isZeroOnAllCPUs(request int, counter uint16) bool {
	cpus, zeros := 0, 0
	err := netfilterRequest(unix.AF_UNSPEC, request, unix.NLM_F_DUMP, nil, func(m []byte) bool {
		cpus++
		if value := attribute(m[min(len(m), nl.SizeofNfgenmsg):], counter); value != nil && bigEndian(value) == 0 {
			zeros++
		}
		return true
	})
	return err == nil && cpus > 0 && zeros == cpus
}

func (e flowEntry) hasParent() bool { return e.parent.from.Addr().IsValid() }

// relatedEntries has the entries that have a helper or a parent, and their parents, by the original tuple.
type relatedEntries map[flowKey]flowEntry

// listRelated reads relatedEntries from the conntrack table.
func listRelated() (relatedEntries, error) {
	known := make(relatedEntries)
	err := listEntries(unix.AF_UNSPEC, func(e flowEntry, _ []byte) {
		if e.helped || e.hasParent() {
			known[e.original] = e
		}
		if _, listed := known[e.parent]; e.hasParent() && !listed { // the parent may have left the table
			known[e.parent] = e.presumedParent()
		}
	})
	return known, err
}

// presumedParent reconstructs the entry of e's parent, in case that entry has left the table.
// e has only the parent's original tuple. The reply tuple, which shows the parent's NAT, is taken from e itself, because
// the kernel gives an expected connection the NAT of its parent (nf_nat_follow_master in net/netfilter/nf_nat_helper.c).
func (e flowEntry) presumedParent() flowEntry {
	parent := flowEntry{original: e.parent, reply: e.parent.reversed()}
	switch initiator := e.parent.from.Addr(); initiator {
	case e.original.from.Addr(): // the direction of the parent, as with passive FTP
		parent.reply = e.reply
	case e.reply.from.Addr(): // the opposite direction, as with TFTP
		parent.reply = e.original
	}
	return parent
}

// maxGenerations is more than the longest chain of parents that a helper makes, which is that of H.323.
const maxGenerations = 8

// firstConnection follows a chain of parents to the connection that no helper has expected.
func (known relatedEntries) firstConnection(key flowKey) Connection {
	for range maxGenerations { // a tuple that is used again could close a loop
		if !known[key].hasParent() {
			break
		}
		key = known[key].parent
	}
	e, listed := known[key]
	if !listed { // the connection has begun after the listing
		e = flowEntry{original: key, reply: key.reversed()}
	}
	return e.connection()
}

// markExpected stores the verdict for its parent in each expected entry. Unlike changeEntries, it goes on after
// errors, because one refusal must not leave the other connections of a denied parent open.
func markExpected(verdictOf func(parent flowKey) Verdict) error {
	var requests []entryRequest
	err := listEntries(unix.AF_UNSPEC, func(e flowEntry, m []byte) {
		if !e.hasParent() {
			return
		}
		for _, attributes := range encodeParentVerdict(e, verdictOf(e.parent)) {
			requests = append(requests, request{nl.IPCTNL_MSG_CT_NEW, attributes}.addressedTo(e, m))
		}
	})
	return errors.Join(err, sendMarks(requests))
}

// sendMarks sends the requests of encodeParentVerdict, and goes on after errors.
func sendMarks(requests []entryRequest) (err error) {
	for _, r := range requests {
		_, changeErr := r.send()
		// The mark is enough in these two cases (ctnetlink_attach_labels in net/netfilter/nf_conntrack_netlink.c).
		entryLacksLabels := errors.Is(changeErr, unix.ENOSPC)
		kernelLacksLabels := errors.Is(changeErr, unix.EOPNOTSUPP)
		if !entryLacksLabels && !kernelLacksLabels {
			err = errors.Join(err, changeErr)
		}
	}
	return err
}

// encodeParentVerdict returns separate changes for the mark and the label, because the kernel may refuse the label.
func encodeParentVerdict(e flowEntry, verdict Verdict) (changes [][]byte) {
	hasMark := e.parentDenied
	hasLabel := e.labels&LabelParentDenied != 0
	mayUseLabels := !e.zoned // Open vSwitch has its own use for the labels of other zones than 0
	switch verdict {
	case Denied:
		if !hasMark {
			changes = append(changes, encodeMark(MarkParentDenied))
		}
		if mayUseLabels && !hasLabel {
			changes = append(changes, encodeLabels(LabelParentDenied, LabelParentDenied))
		}
	case Allowed:
		if hasMark {
			changes = append(changes, encodeMark(0))
		}
		if mayUseLabels && hasLabel {
			changes = append(changes, encodeLabels(0, LabelParentDenied))
		}
	case Unfiltered: // mark and label stay, because the gateway of another mesh on this host may have denied the parent
	}
	return changes
}

// deleteExpectations deletes the expectations of the parents for which selects is true. It continues after errors.
func deleteExpectations(selects func(parent flowKey) bool) error {
	type expectation struct {
		family uint8
		tuple  []byte
	}
	var selected []expectation
	err := netfilterRequest(unix.AF_UNSPEC, getExpectations, unix.NLM_F_DUMP, nil, func(m []byte) bool {
		m = m[min(len(m), nl.SizeofNfgenmsg):]
		if parent := parseTuple(attribute(m, ctaExpectParent)); selects(parent) {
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
