package overlay

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// Lookup returns the address that DialContext uses for a host: the overlay address of a gateway, or of the first
// gateway of a site that is up. Case and a final dot do not matter, and names of this gateway's organisation come
// before those of others. A name does not pass to another organisation within 31 days.
// HOST.SITE.MESH.internal is a name that a site publishes; this host's resolver is never queried.
// It waits for the gateway as a dial does, and needs no network stack.
//
// The error is an *UnreachableError or ErrClosed.
func (m *Mesh) Lookup(ctx context.Context, host string) (netip.Addr, error) {
	if err := loop.Closed(m.stopped); err != nil {
		return netip.Addr{}, err
	}
	host, err := m.awaitName(ctx, "", host, true)
	if err != nil {
		return netip.Addr{}, err
	}
	addr, err := m.awaitRoute(ctx, host, true)
	if err != nil {
		return netip.Addr{}, err
	}
	return addr, nil
}

// Addrs returns the overlay address of this gateway, followed by the other addresses of its network stack.
func (m *Mesh) Addrs() []netip.Addr {
	var others []netip.Addr
	if stack := m.device.Netstack(); stack != nil {
		others = slices.DeleteFunc(stack.Addresses(), func(a netip.Addr) bool { return a == m.self.Overlay })
	}
	return append([]netip.Addr{m.self.Overlay}, others...)
}

// named returns the gateways that a host name means, this one included, in the order in which a dial tries them.
func (m *Mesh) named(host string) []*record.Record {
	return m.registry.ResolveHost(canonicalName(host), m.cfg.Strict) // unreachable explains an empty result
}

// isAmbiguous reports whether a host name that does not resolve is nevertheless in use.
func (m *Mesh) isAmbiguous(host string) bool {
	name := canonicalName(host)
	return slices.ContainsFunc(m.registry.Members(), func(r *record.Record) bool {
		return r.Chain.Certificate.Gateway == name || r.Chain.Certificate.Site == name
	})
}

func canonicalName(host string) string { return strings.ToLower(strings.TrimSuffix(host, ".")) }
