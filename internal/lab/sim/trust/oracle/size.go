package oracle

import (
	"bytes"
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

// Stored checks the state of a running gateway, after the mesh has converged. The audit log has a limit of its own.
func (o *Oracle) Stored(now time.Time, machine int, files map[string][]byte) {
	m := o.member(machine)
	if m.view == nil || m.view.Previous || !m.view.sound() {
		return
	}
	delete(files, "audit")
	o.Checked[Bounded]++
	size, limit := 0, bytesBase+bytesChange*(len(o.tickets)+len(o.recoveries))
	for _, b := range files {
		size += len(b)
	}
	for _, other := range o.members {
		if !o.forgotten(now, m, other) {
			limit += bytesMember + bytesChange*(len(other.claims)+len(other.removals)+len(other.ids)-2)
			continue
		}
		o.Checked[Bounded]++
		if slices.ContainsFunc(o.members, func(same *member) bool { return same.name == other.name && !o.forgotten(now, m, same) }) {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(files)) {
			if bytes.Contains(files[name], []byte(other.name)) {
				o.fail(Bounded, "%v still has %v in its file %s", m, other, name)
			}
		}
	}
	if size > limit {
		o.fail(Bounded, "%v stores %d bytes, more than %d", m, size, limit)
	}
}

// forgotten reports whether m must have deleted all that it knew of another member.
func (o *Oracle) forgotten(now time.Time, m, other *member) bool {
	switch {
	case other == m || other.view != nil:
		return false
	case other.ephemeral():
		return now.Sub(other.latestExpiry) > day
	case other.issued || m.interrupted:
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

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
