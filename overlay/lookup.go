package overlay

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/simhook"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/leaves"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/introduce"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/names"
)

// How long a dial waits for a route, if its context allows.
const (
	// dialTimeout is for a gateway that is known and not reached: an introduction and the probes after it.
	dialTimeout = introduce.Timeout + 2*time.Second
	// dialUnknown is for a host that no member announces, once this gateway knows the members: gossip brings the
	// record of a new member within a second.
	dialUnknown = 2 * time.Second
	// dialRecheck is the pause between two lookups. Records and published names arrive without an event.
	dialRecheck = 250 * time.Millisecond
)

// Lookup returns one address of a host: the overlay address of a gateway, or of the first gateway of a site that is
// up. Resolver returns all. Case and a final dot do not matter, and names of this gateway's organisation come
// before those of others. A name does not pass to another organisation within 31 days.
// HOST.SITE.MESH.internal and the names in a granted domain come from their site; this host's resolver is never queried.
// It waits for the gateway as a dial does, and needs no network stack.
//
// The error is an *UnreachableError or ErrClosed.
func (m *Mesh) Lookup(ctx context.Context, host string) (netip.Addr, error) {
	addrs, err := m.resolve(ctx, query{host: host, limited: true})
	if err != nil {
		return netip.Addr{}, err
	}
	return addrs[0], nil
}

// WaitReachable waits until packets get to a gateway: one of that name, any of
// that site, or the one that has that address. It needs no network stack. The
// error is an *UnreachableError, which is also the error of ctx, or ErrClosed.
func (m *Mesh) WaitReachable(ctx context.Context, host string) error {
	_, err := m.resolve(ctx, query{host: host})
	return err
}

// query asks for the addresses of a host.
type query struct {
	host      string
	network   string // a final 4 or 6 selects the address family
	limited   bool   // the timeouts of a dial apply
	spread    bool   // replicas come in random order
	unreached bool   // the addresses of a published name need not be reachable

	tried []netip.Addr // the members with these addresses have failed, and do not count
	began time.Time    // resolve sets the time of its call
}

// resolve waits until an address of a host is reachable, and returns all that are, in the order for a dial.
func (m *Mesh) resolve(ctx context.Context, q query) ([]netip.Addr, error) {
	m.awaitExpiry(ctx)
	if err := m.closed(); err != nil {
		return nil, err
	}
	var events <-chan Event
	for q.began = time.Now(); ; {
		complete := m.knowsMembers() // before the lookup, which must have seen those records
		found := m.lookUp(ctx, q)
		if len(found.reached) > 0 {
			return m.usable(q, found.reached)
		}
		patience := dialTimeout
		if !found.known && complete {
			patience = dialUnknown
		}
		if len(q.tried) > 0 && !found.known && complete {
			patience = 0
		}
		if ctx.Err() != nil || q.limited && (time.Since(q.began) >= patience || m.publisher.Excluded()) {
			return nil, m.unresolved(q.host, found, ctx.Err())
		}
		if events == nil {
			watching, cancel := context.WithCancel(context.WithoutCancel(ctx))
			defer cancel()
			events = m.Watch(watching)
			continue // a change may have come before that
		}
		pause := dialRecheck
		if q.limited { // events must not shift the time at which a dial fails
			pause = min(pause, patience-time.Since(q.began))
		}
		select {
		case <-ctx.Done():
			return nil, m.unresolved(q.host, found, ctx.Err())
		case <-m.stopped:
			return nil, m.closed()
		case _, open := <-events:
			if !open { // the mesh ends
				<-m.stopped
				return nil, m.closed()
			}
			m.settle()
		case <-time.After(pause):
		}
	}
}

// knowsMembers reports whether this gateway has had the records of all members, or knows of no gateway to ask for them.
func (m *Mesh) knowsMembers() bool {
	return m.antiEntropy.Synced() || len(m.leaves.Homes()) > 0 || len(m.self.Seeds) == 0 && m.registry.Len() <= 1
}

// lookupResult is what is known about a host at one moment.
type lookupResult struct {
	reached []netip.Addr // to which packets get
	known   bool         // a member has the host, or may publish it
	subject string       // what unreachable can explain: the host, or the first address of a published name
	err     error        // why a name of a site has no address
}

// unresolved says why a host has no reachable address. cause ended the waiting, or is nil.
func (m *Mesh) unresolved(host string, found lookupResult, cause error) error {
	switch {
	case found.err == nil || !m.knowsMembers():
		return m.unreachable(found.subject, cause)
	case found.known:
		return &UnreachableError{Host: host, Reason: found.err.Error(), Err: cause, is: ErrNoPath}
	}
	return &UnreachableError{Host: host, Reason: found.err.Error(), Err: cause, is: ErrUnknownGateway}
}

// lookUp waits for nothing but the directory of leaves and the names that a site publishes.
func (m *Mesh) lookUp(ctx context.Context, q query) lookupResult {
	m.leaves.Find(ctx, canonicalName(q.host), q.tried...)
	for _, exit := range m.reconciler.Site().ExitNodes {
		m.leaves.Find(ctx, exit.Name)
	}
	found := lookupResult{subject: q.host}
	addr, gateways := m.owners(q.host)
	addrs := []netip.Addr{addr}
	if name := canonicalName(q.host); !addr.IsValid() {
		if len(gateways) > 0 || len(q.tried) > 0 || !m.names.Resolves(name) {
			gateways = slices.DeleteFunc(gateways, func(r *record.Record) bool { return len(q.tried) > 0 && !m.worthTrying(r, q.tried) })
			m.replicas.Resolved(name, gateways)
			found.reached, found.known = m.addressesOf(gateways, q), len(gateways) > 0
			return found
		}
		if addrs, found.err = m.published(ctx, name, q); found.err != nil {
			found.known = !errors.Is(found.err, names.ErrNotFound)
			return found
		}
		found.subject = addrs[0].String()
	}
	for _, a := range addrs {
		if a != addr {
			m.leaves.Find(ctx, a.String())
			_, gateways = m.owners(a.String())
		}
		viaExit := m.usesExit(a)
		found.known = found.known || len(gateways) > 0 || viaExit
		if q.unreached || m.isLocal(a) || viaExit && m.exitTrouble(a) == "" || slices.ContainsFunc(gateways, func(r *record.Record) bool { return m.isUp(r.ID) && m.routesVia(r.ID, a) }) {
			found.reached = append(found.reached, a)
		}
	}
	return found
}

// worthTrying reports whether a member has none of some addresses, and is up or may be up in a moment.
func (m *Mesh) worthTrying(r *record.Record, tried []netip.Addr) bool {
	state := m.leaves.Reachability(r.ID)
	return !slices.ContainsFunc(tried, r.HasAddress) && (state == leaves.Up || state == leaves.Connecting)
}

// published returns the addresses of a name that a site answers for. IPv4 comes first if this gateway announces an IPv4 prefix.
func (m *Mesh) published(ctx context.Context, name string, q query) ([]netip.Addr, error) {
	addrs, err := m.names.Lookup(ctx, name)
	if q.spread {
		shuffle(m.hooks, q.began, addrs)
	}
	ipv4 := slices.ContainsFunc(m.Routes(), func(r Route) bool { return r.Prefix.Addr().Is4() })
	return slices.Concat(ofFamily(addrs, ipv4), ofFamily(addrs, !ipv4)), err
}

// addressesOf returns the overlay addresses of the gateways that are up, and then the single addresses of the standalone
// ones; an address in a larger prefix may be that of a LAN host. Standalone members are replicas of one service, unless
// the site has a gateway with a LAN, which then comes first.
func (m *Mesh) addressesOf(gateways []*record.Record, q query) (addrs []netip.Addr) {
	spread := q.spread
	var routers, standalone []*record.Record
	for _, r := range gateways {
		spread = spread && site.PlacementOf(r).Standalone
		switch {
		case r.ID != m.self.ID && !m.isUp(r.ID):
		case site.PlacementOf(r).Standalone:
			standalone = append(standalone, r)
		default:
			routers = append(routers, r)
		}
	}
	if spread {
		shuffle(m.hooks, q.began, standalone)
	}
	for _, r := range slices.Concat(routers, standalone) {
		addrs = append(addrs, r.Overlay)
	}
	for _, r := range standalone {
		for _, route := range r.Routes {
			if a := route.Prefix.Addr(); route.Prefix.IsSingleIP() && (r.ID == m.self.ID || m.routesVia(r.ID, a)) && !slices.Contains(addrs, a) {
				addrs = append(addrs, a)
			}
		}
	}
	return addrs
}

// usable returns the addresses of a name that are of the network's family. It leaves out IPv4 if this gateway has no
// source address for that and the name has other addresses.
func (m *Mesh) usable(q query, addrs []netip.Addr) ([]netip.Addr, error) {
	_, notAnAddress := netip.ParseAddr(q.host)
	switch ipv4 := strings.HasSuffix(q.network, "4"); {
	case notAnAddress == nil:
	case ipv4 || strings.HasSuffix(q.network, "6"):
		if addrs = ofFamily(addrs, ipv4); len(addrs) == 0 {
			return nil, &net.AddrError{Err: "the name has no reachable address for " + q.network, Addr: q.host}
		}
	case m.cfg.Device == DeviceNetstack && !m.source(true).IsValid() && slices.ContainsFunc(addrs, netip.Addr.Is6):
		addrs = ofFamily(addrs, false)
	}
	return addrs, nil
}

func ofFamily(addrs []netip.Addr, ipv4 bool) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(addrs), func(a netip.Addr) bool { return a.Is4() != ipv4 })
}

func shuffle[T any](hooks *simhook.Hooks, began time.Time, list []T) {
	swap := func(i, j int) { list[i], list[j] = list[j], list[i] }
	if hooks.Shuffle != nil {
		hooks.Shuffle(began, len(list), swap)
		return
	}
	rand.Shuffle(len(list), swap)
}

// Addrs returns the overlay address of this gateway, followed by the other addresses of its network stack.
func (m *Mesh) Addrs() []netip.Addr {
	var others []netip.Addr
	if stack := m.device.Netstack(); stack != nil {
		others = slices.DeleteFunc(stack.Addresses(), func(a netip.Addr) bool { return a == m.self.Overlay })
	}
	return append([]netip.Addr{m.self.Overlay}, others...)
}

// named returns the gateways that a host name means, this one included, sorted by name.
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
