package record

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// A mesh can have far more leaves than gateways, so the records of leaves are not gossiped to every member. The gateways
// that serve leaves replicate those records in a second Book, the directory. A leaf can be reached through its home
// gateways (Record.Homes), which forward calls to the leaf.

const (
	// MaxLeaves limits the leaves of one organisation in a directory. It is the capacity of two reusable join tokens.
	MaxLeaves = 2 * trust.MaxLeafSlots
	// MaxHomes bounds Record.Homes.
	MaxHomes = 3
	// MaxPools bounds Record.Pools.
	MaxPools = 32
)

// ErrLeaf says that the record of another leaf was offered to a book of gateways. That record belongs in the directory.
var ErrLeaf = errors.New("record of a leaf")

// Leaf reports whether the member is a leaf.
func (r *Record) Leaf() bool { return r.Chain.Certificate.Leaf }

// Serves reports whether a gateway replicates the directory of leaves, and can be the home gateway of a leaf.
// Every permanent gateway does so, unless its uplink is paid by volume.
func (r *Record) Serves() bool {
	metered := r.Capabilities&Metered != 0
	return !metered && !r.Chain.Certificate.Ephemeral && !r.Left
}

func encodeHomes(homes []trust.GatewayID) (b []byte) {
	for _, id := range homes {
		b = append(b, id[:]...)
	}
	return b
}

// decodeHomes returns nothing for a malformed field, which is not critical.
func decodeHomes(b []byte) (homes []trust.GatewayID) {
	const size = len(trust.GatewayID{})
	if len(b)%size != 0 || len(b) > MaxHomes*size {
		return nil
	}
	for id := range slices.Chunk(b, size) {
		homes = append(homes, trust.GatewayID(id))
	}
	return homes
}

// decodePools returns the pools within the ranges of an organisation, and nothing for a malformed field.
func decodePools(b []byte, ranges []netip.Prefix) []netip.Prefix {
	pools, err := wire.DecodePrefixes(b, MaxPools)
	if err != nil || len(pools) == 0 {
		return nil
	}
	return slices.DeleteFunc(pools, func(p netip.Prefix) bool { return !cidr.CoveredBy(p, ranges) })
}

// NewDirectory returns an empty directory, which is a book for the records of leaves.
//
// A book from NewBook replicates only the records of gateways. It also holds copies of the records of those leaves that
// are peers of this gateway, but leaves the copies out of Size, Summary, Digest, Newer and Draw.
func NewDirectory(root *trust.Root, self trust.GatewayID) *Book {
	b := NewBook(root, self)
	b.directory = true
	b.hosts = make(map[hostKey][]*Record)
	return b
}

// hostKey is a key of Book.hosts: either the name of a leaf or of its site, or an address of a leaf.
type hostKey struct {
	name string
	addr netip.Addr
}

// hostsOf returns the keys of a record in the index of a directory.
func (b *Book) hostsOf(r *Record) []hostKey {
	if !b.directory {
		return nil
	}
	c := r.Chain.Certificate
	// Compact removes the site if it has the name of the leaf. A leaf without a pool address yields a zero key, which is dropped.
	all := slices.Compact([]hostKey{{name: c.Gateway}, {name: c.Site}, {addr: r.Overlay}, {addr: c.Address.Addr()}})
	return slices.DeleteFunc(all, func(h hostKey) bool { return h == hostKey{} })
}

// Leaves returns the records of a directory whose ID, name, site or address is among hosts. It uses the indexes.
func (b *Book) Leaves(hosts ...string) (found []*Record) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, name := range hosts {
		if addr, err := netip.ParseAddr(name); err == nil {
			found = append(found, b.hosts[hostKey{addr: addr.Unmap()}]...)
		} else if id, err := trust.ParseGatewayID(name); err == nil && b.entries[id] != nil {
			found = append(found, b.entries[id].record)
		} else {
			found = append(found, b.hosts[hostKey{name: name}]...)
		}
	}
	return found
}

// replicates reports whether the book synchronises r with its peers. A directory replicates the records of leaves,
// and another book the records of gateways.
func (b *Book) replicates(r *Record) bool { return r.Leaf() == b.directory }

func (b *Book) replicated() []*Record { return b.Find(b.replicates) }

// Size returns the number of replicated records.
func (b *Book) Size() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.entries) - b.copies
}

// misfiled reports whether a record must be offered to the directory instead.
func (b *Book) misfiled(r *Record) bool {
	return r.Leaf() && !b.directory && trust.IDOf(b.root.ID(), r.Chain.Certificate.Identity) != b.self
}

// Copy stores the record of a leaf from the directory in a book of gateways, without any check.
func (b *Book) Copy(r *Record) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.entries[r.ID] == nil {
		b.entries[r.ID] = new(entry)
	}
	b.putLocked(b.entries[r.ID], r)
}

// DropCopy undoes Copy.
func (b *Book) DropCopy(id trust.GatewayID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if e := b.entries[id]; e != nil && id != b.self && !b.replicates(e.record) {
		b.removeLocked(id)
	}
}
