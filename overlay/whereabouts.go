package overlay

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/overlay/internal/portmap"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

// whereabouts is where gateways are in the networks that the mesh is given: which
// addresses of others are tried, and at which others reach this gateway. It asks host,
// roster and registry, and tells the prover whom to ask where.
type whereabouts struct {
	*board
	self     *self
	registry *registry
	roster   *roster
	names    *names
	cfg      Config
	host     host
	port     uint16
	prober   interface {
		SetPeer(GatewayID, []path.Candidate)
		Retry(GatewayID)
	}
	line    func(netip.AddrPort) via.Way // the way over TLS to an address
	bent    func()                       // packets to some gateways take another way than before
	mapper  *portmap.Mapper              // has the router forward the port; nil: it is not asked
	private path.PrivateLimit
	moved   func() // this gateway is elsewhere
	ways    string // out of this host, at the last look
}

// rules say which addresses may be somebody's endpoint now.
func (w *whereabouts) rules() endpointRules {
	r := endpointRules{overlay: w.self.block, site: w.self.certificate().Site, host: w.host, granted: w.registry.book.Granted}
	if h, ok := w.host.(*kernelHost); ok {
		r.direct = h.direct
	}
	return r
}

// list tells the prover where a gateway may be.
func (w *whereabouts) list(r *record.Record) {
	proven, seen, known := w.roster.lastAt(r.ID)
	if !known {
		return
	}
	var candidates []path.Candidate
	add := func(addr netip.AddrPort, source path.Source) {
		if addr.IsValid() {
			candidates = append(candidates, path.Candidate{Way: via.Direct(addr), Source: source})
		}
	}
	add(proven, path.Proven)
	if w.isSeed(seen) {
		add(seen, path.Configured)
	} else {
		add(seen, path.Observed)
	}
	for _, e := range w.names.nat64.with(w.named(r)) {
		add(e, path.Record)
	}
	w.prober.SetPeer(r.ID, candidates)
}

// named returns the endpoints of a record without the private ones that may not be
// asked yet: who names ever new ones makes nobody scan the own network.
func (w *whereabouts) named(r *record.Record) []netip.AddrPort {
	rules := w.rules()
	private := slices.DeleteFunc(slices.Clone(r.Endpoints), func(e netip.AddrPort) bool {
		return !isPrivate(e.Addr()) || !rules.plausible(e, false)
	})
	admitted := w.private.Admit(r.ID, private, time.Now())
	return slices.DeleteFunc(slices.Clone(r.Endpoints), func(e netip.AddrPort) bool {
		return slices.Contains(private, e) && !slices.Contains(admitted, e)
	})
}

// lines are the ways over TLS to a gateway that relays. A private address may be somebody
// else's here, who would be called.
func (w *whereabouts) lines(r *record.Record) []via.Way {
	if r.TLS == 0 || !relays(r) {
		return nil
	}
	public := slices.DeleteFunc(slices.Clone(r.Endpoints), func(e netip.AddrPort) bool { return isPrivate(e.Addr()) || e.Addr().IsLoopback() })
	return linesTo(w.line, w.waysTo(public), r.TLS)
}

// linesMost bounds the addresses of one gateway that are tried over TLS.
const linesMost = 4

// linesTo are the ways over TLS to the hosts of some addresses.
func linesTo(line func(netip.AddrPort) via.Way, at []netip.AddrPort, tls uint16) []via.Way {
	var out []via.Way
	for _, e := range at {
		if way := line(netip.AddrPortFrom(e.Addr(), tls)); way.IsValid() && !slices.Contains(out, way) && len(out) < linesMost {
			out = append(out, way)
		}
	}
	return out
}

// directly are the ways to addresses.
func directly(addrs []netip.AddrPort) (out []via.Way) {
	for _, a := range addrs {
		out = append(out, via.Direct(a))
	}
	return out
}

// forget is told of gateways that are known no longer.
func (w *whereabouts) forget(id GatewayID) { w.private.Admit(id, nil, time.Now()) }

// reconsiderInterval is how often the addresses of gateways that do not answer are
// gone through again: some had to wait, and networks of this host come and go.
const reconsiderInterval = time.Minute

// run gives the prover every address that may be asked by now.
func (w *whereabouts) run(ctx context.Context) error {
	_, steers := w.host.(*kernelHost)
	for {
		next := time.After(reconsiderInterval/2 + rand.N(reconsiderInterval))
		for waits := true; waits; {
			var again <-chan time.Time
			if steers {
				w.steer(ctx)
				again = time.After(w.registry.paced(steerInterval))
			}
			select {
			case <-ctx.Done():
				return nil
			case <-next:
				waits = false
			case <-again:
			}
		}
		for _, r := range w.registry.book.All() {
			if w.roster.knows(r.ID) && !w.roster.answers(r.ID) {
				w.list(r)
			}
		}
	}
}

// steer gives every gateway that needs one its way, and has those asked that may be
// asked now, or in another way.
func (w *whereabouts) steer(ctx context.Context) {
	h, ok := w.host.(*kernelHost)
	if !ok {
		return
	}
	inside := w.inside()
	facts := h.seen()
	changed, err := h.net.Steer(ctx, facts, h.ports(), inside, w.around(inside))
	if ctx.Err() != nil || errors.Is(err, hostnet.ErrClosed) {
		return
	}
	if changed {
		err = errors.Join(err, h.look())
		w.reach(ends(facts.Ways), ends(h.seen().Ways))
		w.bent()              // more prefixes may be routed into the mesh now
		wake(w.names.changed) // seeds may be asked that could not
	}
	text := ""
	if err != nil {
		text = fmt.Sprintf("gateways inside of prefixes of the mesh may not be reached; cure: ip route add THEIR-ADDRESS via ROUTER: %v", err)
	}
	w.warn("ways", text)
}

// reach has gateways asked whose way changed.
func (w *whereabouts) reach(before, now map[netip.Addr]hostnet.Way) {
	for _, r := range w.registry.book.All() {
		if slices.ContainsFunc(slices.Concat(r.Endpoints, w.roster.foundAt(r.ID)), func(e netip.AddrPort) bool {
			return before[e.Addr().Unmap()] != now[e.Addr().Unmap()]
		}) {
			w.list(r)
			w.prober.Retry(r.ID)
		}
	}
}

// inside returns the addresses where gateways are, or may be, that lie in prefixes of
// the mesh, ascending.
func (w *whereabouts) inside() []netip.Addr {
	rules := w.rules()
	found := make(map[netip.Addr]bool)
	add := func(e netip.AddrPort, named bool) {
		if a := e.Addr().Unmap(); rules.plausible(e, named) && rules.behindGateway(a) {
			found[a] = true
		}
	}
	for _, r := range w.registry.book.All() {
		if r.ID == w.self.id || r.Left || w.registry.revocations.Revoked(r.Chain) {
			continue
		}
		if slices.ContainsFunc(r.Endpoints, func(e netip.AddrPort) bool { return rules.behindGateway(e.Addr().Unmap()) }) {
			for _, e := range w.named(r) {
				add(e, false)
			}
		}
		for _, e := range w.roster.foundAt(r.ID) {
			add(e, true)
		}
	}
	for _, e := range w.seeds() {
		if !w.isOwn(e) {
			add(e, true)
		}
	}
	return slices.SortedFunc(maps.Keys(found), netip.Addr.Compare)
}

// around returns the prefixes of other sites that have such an address inside. A new
// gateway there is heard, and gets answers, before anybody here knows its address.
func (w *whereabouts) around(inside []netip.Addr) []netip.Prefix {
	var out []netip.Prefix
	if len(inside) == 0 {
		return nil
	}
	for _, r := range w.registry.book.All() {
		for _, route := range r.Routes {
			p := route.Prefix.Masked()
			first, _ := slices.BinarySearchFunc(inside, p.Addr(), netip.Addr.Compare)
			if r.ID != w.self.id && first < len(inside) && p.Contains(inside[first]) && !slices.Contains(out, p) {
				out = append(out, p)
			}
		}
	}
	return out
}

// seeds returns the addresses that a person or a ticket named.
func (w *whereabouts) seeds() []netip.AddrPort {
	return slices.Concat(w.self.seeds, w.names.addrs(true))
}

// isSeed reports whether a person or a ticket named the address.
func (w *whereabouts) isSeed(addr netip.AddrPort) bool { return slices.Contains(w.seeds(), addr) }

// isOwn reports whether addr is this gateway's own socket.
func (w *whereabouts) isOwn(addr netip.AddrPort) bool {
	return addr.Port() == w.port && slices.Contains(w.host.candidates(), addr.Addr())
}

// waysTo are the addresses of others as far as packets may go there, with those of a
// translator.
func (w *whereabouts) waysTo(to []netip.AddrPort) []netip.AddrPort {
	return slices.DeleteFunc(w.names.nat64.with(to), func(a netip.AddrPort) bool { return !w.rules().usable(a, true) })
}

// endpoints are the addresses at which others may reach this gateway, at
// most 8: see rank.
func (w *whereabouts) endpoints() []netip.AddrPort {
	local := w.host.candidates()
	used := w.outward(local)
	// Addresses within the own prefixes are no way in from outside, unless the uplink
	// is in there, as with a gateway that has one network card.
	outer := slices.DeleteFunc(slices.Clone(local), func(a netip.Addr) bool {
		return !slices.Contains(used, a) && slices.ContainsFunc(w.self.granted(), func(p netip.Prefix) bool { return p.Contains(a) })
	})
	if len(outer) > 0 {
		local = outer
	}
	return rank(slices.Concat(w.cfg.Endpoints, w.names.addrs(false), w.mapped()), used, agreed(w.roster.observations()), local, w.port)
}

// outwardMost bounds how many addresses of others are looked up.
const outwardMost = 8

// outward returns the addresses that packets to the outside leave from. A
// host without default routes, as on a campus, has routes to the other gateways, or at
// least to some router.
func (w *whereabouts) outward(local []netip.Addr) []netip.Addr {
	if w.cfg.LocalAddrs != nil || w.cfg.ListenPacket != nil {
		// The routes of this host mean nothing there.
		return slices.DeleteFunc(slices.Clone(local), func(a netip.Addr) bool { return isPrivate(a) || a.IsLoopback() })
	}
	used := slices.DeleteFunc(sourcesTo(outside[:]...), netip.Addr.IsLinkLocalUnicast)
	// A family without a default route says nothing about the other one.
	known := func(a netip.Addr) bool {
		return slices.ContainsFunc(used, func(u netip.Addr) bool { return u.Is4() == a.Is4() })
	}
	if len(used) == len(outside) {
		return used
	}
	var others, routers []netip.Addr
	rules := w.rules()
	for _, e := range slices.Concat(w.roster.everProven(), w.seeds()) {
		if a := e.Addr().Unmap(); rules.usable(e, true) && !known(a) { // not through the overlay
			others = append(others, a)
		}
	}
	if h, ok := w.host.(*kernelHost); ok {
		routers = slices.DeleteFunc(h.seen().Routers(), known)
	}
	slices.SortFunc(others, netip.Addr.Compare)
	others = slices.Compact(others)
	more := sourcesTo(slices.Concat(others[:min(len(others), outwardMost)], routers[:min(len(routers), outwardMost)])...)
	return append(used, slices.DeleteFunc(more, netip.Addr.IsLinkLocalUnicast)...)
}

// lacksIPv4 is the same for a gateway that may be on another network.
func (w *whereabouts) lacksIPv4() bool {
	if w.cfg.LocalAddrs == nil && w.cfg.ListenPacket == nil {
		return lacksIPv4()
	}
	local := w.host.candidates()
	return len(local) > 0 && !slices.ContainsFunc(local, netip.Addr.Is4)
}
