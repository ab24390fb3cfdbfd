package trust

import (
	"fmt"
	"math"
	"math/big"
	"net/netip"
	"slices"
	"strconv"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Admission says how many gateways a ticket admits, and on which terms. The zero value admits one permanent gateway
// with the ticket's name and prefixes. Its JSON form is part of the ledger.
//
// The gateways of a reusable ticket occupy numbered slots. For example, with the name "ci" and the pool 10.9.0.0/24,
// the gateway in slot 3 is called ci-3, and is granted 10.9.0.3/32.
type Admission struct {
	// Uses is the number of joins of a reusable ticket, 2 to MaxUses or UnlimitedUses; zero means one.
	Uses int `json:"uses,omitempty"`
	// Ephemeral makes the certificates ephemeral.
	Ephemeral bool `json:"ephemeral,omitempty"`
	// Pooled says that the ticket's only prefix is an address pool, of which each gateway is granted one address.
	Pooled bool `json:"pooled,omitempty"`
	// Leaf makes the certificates those of leaves. It implies Ephemeral.
	Leaf bool `json:"leaf,omitempty"`
}

// Values of Admission.Uses.
const (
	UnlimitedUses = -1
	MaxUses       = math.MaxInt32
)

// MaxSlots is how many gateways of one ticket can be members at a time. Each of those gateways occupies a slot, which
// determines its name and its grants. The limit is half of what peers accept from one organisation, so that a stolen
// ticket leaves room for the other gateways.
const MaxSlots = 1024

// MaxLeafSlots is MaxSlots for a ticket of leaves.
const MaxLeafSlots = 16384

func (a Admission) maxSlots() int {
	if a.Leaf {
		return MaxLeafSlots
	}
	return MaxSlots
}

// The bits of ticketFieldFlags.
const (
	flagEphemeral = 1 << iota
	flagPooled
	flagLeaf
	knownFlags = flagEphemeral | flagPooled | flagLeaf
)

// Reusable reports whether the ticket admits more than one gateway.
func (a Admission) Reusable() bool { return a.Uses != 0 }

// Allows reports whether the ticket allows its nth use.
func (a Admission) Allows(n uint64) bool {
	return a.Uses == UnlimitedUses || n <= uint64(max(a.Uses, 1))
}

// Slots returns how many gateways of a ticket with these prefixes can be members at a time.
func (a Admission) Slots(prefixes []netip.Prefix) int {
	if !a.Pooled {
		return a.maxSlots()
	}
	first, last := usableOffsets(prefixes[0])
	return min(last-first+1, a.maxSlots())
}

// Slot returns the name and the grants of slot n, from 1 to Slots, of a ticket with this name and these prefixes.
func (a Admission) Slot(n int, name string, prefixes []netip.Prefix) (string, []netip.Prefix) {
	if a.Reusable() {
		name += "-" + strconv.Itoa(n)
	}
	if !a.Pooled {
		return name, prefixes
	}
	// Slot n gets the nth usable address of the pool. big.Int does the addition for both address families.
	pool := prefixes[0]
	first, _ := usableOffsets(pool)
	b := pool.Addr().AsSlice()
	sum := new(big.Int).SetBytes(b)
	sum.Add(sum, big.NewInt(int64(first+n-1)))
	addr, _ := netip.AddrFromSlice(sum.FillBytes(b)) // b has the length of an address
	return name, []netip.Prefix{netip.PrefixFrom(addr, addr.BitLen())}
}

// usableOffsets returns the offsets of the first and the last host address in a pool. It leaves out the network address
// and the IPv4 broadcast address, except in prefixes of one or two addresses (RFC 3021, RFC 6164).
// Of a large pool, only the first 65,536 addresses count.
func usableOffsets(pool netip.Prefix) (first, last int) {
	size := 1 << min(pool.Addr().BitLen()-pool.Bits(), 16)
	switch {
	case size <= 2:
		return 0, size - 1
	case pool.Addr().Is4():
		return 1, size - 2
	}
	return 1, size - 1
}

// matchSlot compares a certificate with the slots of the ticket. nameMatches reports whether a slot has the name of the
// certificate, and grantsMatch whether a slot has both its name and its grants.
func (t *Ticket) matchSlot(c *Certificate) (nameMatches, grantsMatch bool) {
	for n := 1; n <= t.Slots(t.Prefixes); n++ {
		gateway, prefixes := t.Slot(n, t.Gateway, t.Prefixes)
		if gateway != c.Gateway {
			continue
		}
		nameMatches = true
		if slices.Equal(prefixes, c.Prefixes()) {
			return true, true
		}
	}
	return nameMatches, false
}

func (a Admission) encode(w *wire.Writer) {
	w.Uint32(ticketFieldUses, uint32(a.Uses))
	var flags uint8
	if a.Ephemeral {
		flags |= flagEphemeral
	}
	if a.Pooled {
		flags |= flagPooled
	}
	if a.Leaf {
		flags |= flagLeaf
	}
	w.Uint8(ticketFieldFlags, flags)
}

// decodeAdmission reads t.Admission. It refuses terms that contradict each other or the fields of t that are already read.
func (t *Ticket) decodeAdmission(r *wire.Reader) {
	uses := int(int32(r.Uint32(ticketFieldUses))) // signed, because UnlimitedUses is -1
	flags := r.Uint8(ticketFieldFlags)
	t.Admission = Admission{Uses: uses, Ephemeral: flags&flagEphemeral != 0, Pooled: flags&flagPooled != 0, Leaf: flags&flagLeaf != 0}
	invalidUses := uses == 1 || uses < UnlimitedUses // a single use is encoded as 0
	unknownFlags := flags&^knownFlags != 0
	permanentLeaf := t.Leaf && !t.Ephemeral
	switch {
	case invalidUses, unknownFlags, permanentLeaf:
		r.Fail(fmt.Errorf("%w: %d uses, flags %#x", ErrFormat, uses, flags))
	case t.Pooled && len(t.Prefixes) != 1:
		r.Fail(fmt.Errorf("%w: pool of %d prefixes", ErrFormat, len(t.Prefixes)))
	case t.SitePrefix != "" && t.Admission != Admission{}: // a ticket with a SitePrefix admits a whole organisation
		r.Fail(fmt.Errorf("%w: reusable, ephemeral or pooled ticket of an organisation", ErrFormat))
	}
}
