package meshtypes

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// maxMappings equals the number of prefixes that a gateway can announce in its record.
const maxMappings = 64

// PrefixMapping gives each host of a LAN the address with the same host bits in another prefix of the same length
// (1:1 NAT, docs/routing.md). JSON-stable.
type PrefixMapping struct {
	LAN  netip.Prefix `json:"lan"`  // the prefix that the hosts are configured with
	Mesh netip.Prefix `json:"mesh"` // the prefix that is granted and announced, and that other sites and the ACL use
}

// PrefixMap is the mappings of a gateway: up to 64, which do not overlap. The zero value maps nothing.
type PrefixMap []PrefixMapping

// Validate returns an error for each entry that is not a 1:1 mapping, or that overlaps an earlier entry.
func (t PrefixMap) Validate() error {
	if len(t) > maxMappings {
		return fmt.Errorf("map: %d entries, want at most %d", len(t), maxMappings)
	}
	var errs []error
	for i, e := range t {
		if err := t[:i].checkNext(e); err != nil {
			errs = append(errs, fmt.Errorf("map %v to %v: %w", e.LAN, e.Mesh, err))
		}
	}
	return errors.Join(errs...)
}

// checkNext says why e cannot be added to t.
func (t PrefixMap) checkNext(e PrefixMapping) error {
	for _, p := range []netip.Prefix{e.LAN, e.Mesh} {
		if !p.IsValid() || p != p.Masked() || p.Addr().Is4In6() {
			return fmt.Errorf("%v is not a prefix without host bits", p)
		}
		for _, other := range t {
			if p.Overlaps(other.LAN) || p.Overlaps(other.Mesh) {
				return fmt.Errorf("%v overlaps the entry for %v", p, other.LAN)
			}
		}
	}
	switch {
	case e.LAN.Bits() != e.Mesh.Bits() || e.LAN.Addr().Is4() != e.Mesh.Addr().Is4():
		return errors.New("the prefixes differ in length or address family")
	case e.LAN == e.Mesh:
		return errors.New("the prefixes are equal")
	}
	return nil
}

// ToMesh returns the address that a host of a LAN has in the mesh. Other addresses stay as they are.
func (t PrefixMap) ToMesh(a netip.Addr) netip.Addr {
	for _, e := range t {
		if e.LAN.Contains(a) {
			return move(a, e.Mesh)
		}
	}
	return a
}

// ToLAN is the inverse of ToMesh.
func (t PrefixMap) ToLAN(a netip.Addr) netip.Addr {
	for _, e := range t {
		if e.Mesh.Contains(a) {
			return move(a, e.LAN)
		}
	}
	return a
}

// Within restricts the map to the mesh addresses in prefixes, which must not overlap each other.
// If a prefix covers only a part of an entry, the result has an entry for that part. For example, 10.7.1.0/25 restricts
// the entry from 192.168.1.0/24 to 10.7.1.0/24 to an entry from 192.168.1.0/25 to 10.7.1.0/25.
func (t PrefixMap) Within(prefixes ...netip.Prefix) (parts PrefixMap) {
	for _, e := range t {
		for _, p := range prefixes {
			if cidr.Covers(p, e.Mesh) {
				parts = append(parts, e)
			} else if cidr.Covers(e.Mesh, p) {
				parts = append(parts, PrefixMapping{LAN: netip.PrefixFrom(move(p.Addr(), e.LAN), p.Bits()), Mesh: p})
			}
		}
	}
	return parts
}

// Behind translates prefixes of the mesh to the prefixes that they have behind the gateway. A prefix that a single entry
// maps completely is replaced by its LAN side. Any other prefix stays, after the LAN sides of its mapped parts.
func (t PrefixMap) Behind(prefixes []netip.Prefix) (out []netip.Prefix) {
	for _, p := range prefixes {
		parts := t.Within(p)
		for _, e := range parts {
			out = append(out, e.LAN)
		}
		whollyMapped := len(parts) > 0 && parts[0].Mesh == p
		if !whollyMapped {
			out = append(out, p)
		}
	}
	return out
}

// move returns the address in p with the host bits of a.
func move(a netip.Addr, p netip.Prefix) netip.Addr {
	b, network := a.AsSlice(), p.Addr().AsSlice()
	for i := range b {
		// Byte i has between 0 and 8 network bits, and the mask selects its remaining bits.
		hostMask := byte(0xff) >> min(max(p.Bits()-8*i, 0), 8)
		b[i] = network[i] | b[i]&hostMask
	}
	moved, _ := netip.AddrFromSlice(b)
	return moved
}
