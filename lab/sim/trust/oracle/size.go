package oracle

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"time"
)

// The bytes that a gateway may store: for itself, and for each thing that it may still have to know. Neither time
// nor renewals nor ephemeral members that have gone add to it.
const (
	bytesBase   = 4096
	bytesMember = 2048
	bytesChange = 512 // a ticket, a grant, a release, a removal, a key rotation or a recovery
)

// storesTooMuch describes what a running gateway should have deleted.
func (o *Oracle) storesTooMuch(now time.Time, m *member) string {
	if !m.view.sound() {
		return ""
	}
	files := maps.Clone(m.view.Files)
	delete(files, "audit") // it has a limit of its own
	size, limit := 0, bytesBase+bytesChange*(len(o.tickets)+len(o.recoveries))
	if o.partner != nil {
		limit += 2 * bytesMember // the delegation and the gateway
	}
	if len(o.acls) > 0 {
		limit += 2 * bytesChange // one ACL, with the delegation of its signer
	}
	limit += o.signerBytes()
	for _, b := range files {
		size += len(b)
	}
	for _, other := range o.members {
		if !o.forgotten(now, m, other) {
			limit += bytesMember + bytesChange*(len(other.claims)+len(other.removals)+len(other.ids)-2)
			continue
		}
		if slices.ContainsFunc(o.members, func(same *member) bool { return same.name == other.name && !o.forgotten(now, m, same) }) {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(files)) {
			if bytes.Contains(files[name], []byte(other.name)) {
				return fmt.Sprintf("%v still has %v in its file %s", m, other, name)
			}
		}
	}
	if size > limit {
		return fmt.Sprintf("%v stores %d bytes, more than %d", m, size, limit)
	}
	return ""
}

// forgotten reports whether m must have deleted all that it knew of another member.
func (o *Oracle) forgotten(now time.Time, m, other *member) bool {
	switch {
	case other == m || other.view != nil:
		return false
	case other.ephemeral():
		return now.Sub(other.latestExpiry) > day && !o.keepsLeases(now, m)
	case other.issued || m.interrupted || m.issued && !m.issuer: // the ledger of a former issuer never changes
		return false
	}
	// An issuer that is out of reach may still renew it.
	absent := slices.ContainsFunc(o.members, func(i *member) bool { return i.issued && (i.interrupted || now.Sub(i.seen) > day) })
	last := other.latestExpiry
	for _, r := range other.removals {
		last = later(last, r.at)
	}
	return !absent && now.Sub(last) > retention
}

// keepsLeases reports whether m cannot free the addresses of ephemeral members: it is no issuer any more, or an
// issuer that it cannot reach may have renewed them.
func (o *Oracle) keepsLeases(now time.Time, m *member) bool {
	return m.issued && (!m.issuer || slices.ContainsFunc(o.members, func(i *member) bool {
		return i != m && i.issued && now.Sub(i.latestExpiry) < day && !i.removedIn(m.memory) && (i.view == nil || !i.issuer || !talk(m, i))
	}))
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
