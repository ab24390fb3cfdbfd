package core

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// Resolver has the methods of net.Resolver that return addresses, for libraries that look up a host before they dial.
// It is not a *net.Resolver, because that type reads the hosts file and the search list of this machine. The methods
// return a *net.DNSError, which wraps the error of the Resolver function.
type Resolver func(ctx context.Context, network, host string) ([]netip.Addr, error)

// Resolver resolves the hosts of DialContext, and waits for a gateway as a dial does. It returns the addresses that
// are reachable, in the order in which a dial tries them:
//
//   - A gateway has its overlay address. A program or a member with an address from a pool also has the single
//     addresses (/32 and /128) that it announces.
//   - A site has the addresses of its gateways. If all of them are such members, they are replicas and come in random order.
//   - HOST.SITE.MESH.internal, or a name in a granted domain, has its published addresses, in random order within each family.
//
// The lookup of a site also waits for the first probes of all its members, for up to five seconds. It returns ErrNoPath
// rather than this gateway alone, if the site may have further members and no member has answered since the start.
func (m *Mesh) Resolver() Resolver {
	return func(ctx context.Context, network, host string) ([]netip.Addr, error) {
		return m.resolve(ctx, lookupQuery(host).shuffled(network))
	}
}

// LookupNetIP returns the addresses of a host. network is "ip", "ip4" or "ip6".
func (r Resolver) LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error) {
	if !slices.Contains([]string{"ip", "ip4", "ip6"}, network) {
		return nil, net.UnknownNetworkError(network)
	}
	addrs, err := r(ctx, network, host)
	if err != nil {
		return nil, &net.DNSError{
			UnwrapErr: err, Err: err.Error(), Name: host,
			IsNotFound: errors.Is(err, ErrUnknownGateway), IsTimeout: isTimeout(err), IsTemporary: errors.Is(err, ErrNoPath),
		}
	}
	return addrs, nil
}

// LookupHost returns the addresses of a host as text.
func (r Resolver) LookupHost(ctx context.Context, host string) ([]string, error) {
	addrs, err := r.LookupNetIP(ctx, "ip", host)
	return convert(addrs, netip.Addr.String), err
}

// LookupIPAddr returns the addresses of a host.
func (r Resolver) LookupIPAddr(ctx context.Context, host string) ([]net.IPAddr, error) {
	addrs, err := r.LookupNetIP(ctx, "ip", host)
	return convert(addrs, func(a netip.Addr) net.IPAddr { return net.IPAddr{IP: a.AsSlice()} }), err
}

// Destinations are the names and addresses that a dial looks for in the mesh, for split tunnelling.
type Destinations struct {
	Domains  []string       // MESH.internal, and then the granted domains that this gateway imports
	Names    []string       // of the sites and gateways of this organisation, sorted
	Prefixes []netip.Prefix // the accepted prefixes of other sites, the pools of leaves and the overlay addresses, sorted
	Default  bool           // all other destinations go to an exit node
}

// Destinations returns the names and addresses that belong to the mesh. The result includes the members that are down.
// On a leaf, it also includes the gateways with which the leaf has no session.
func (m *Mesh) Destinations() Destinations {
	want := m.reconciler.Desired()
	d := Destinations{
		Domains: append([]string{m.names.Domain()}, m.names.Domains()...),
		Names:   m.leaves.Sites(),
		// Held has the prefixes of other sites, whether or not their gateways are up. Block contains all overlay addresses.
		Prefixes: cidr.Sorted(slices.Concat(want.Held, want.Pools, []netip.Prefix{m.self.Block})),
		Default:  m.cfg.ExitNode != "",
	}
	for _, r := range m.registry.MembersOfAllSites() {
		if r.ID != m.self.ID && m.registry.SameOrganisation(r) {
			d.Names = append(d.Names, r.Chain.Certificate.Site, r.Chain.Certificate.Gateway)
		}
	}
	slices.Sort(d.Names)
	d.Names = slices.Compact(d.Names)
	return d
}
