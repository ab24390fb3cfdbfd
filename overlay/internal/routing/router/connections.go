package router

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/host/tcpreset"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

const (
	// teardownRounds is how often a connection is probed or reset. A member that has just started may have no session yet.
	teardownRounds = 5
	// teardownPause is the least time between two readings of conntrack. The pause of a request doubles with each round.
	teardownPause = time.Second
)

// Connections probes and resets the TCP connections that this host and the hosts behind it have with the mesh.
// A member that is killed or removed sends no FIN and no reset, so the local ends would wait for hours.
// Connections finds such connections in conntrack. Probe and Reset only queue a request, which Run carries out in rounds.
// It implements teardown.Connections, and is safe for concurrent use.
type Connections struct {
	link   string // the overlay interface
	report *telemetry.Reporter
	added  loop.Trigger // wakes Run for a new request

	mu      sync.Mutex // guards waiting
	waiting []*teardownRequest
}

// teardownRequest is a call of Probe or Reset.
type teardownRequest struct {
	remote func(netip.Addr) bool // selects the connections by their remote address
	isIPv6 bool                  // remote selects no IPv4 address
	reset  bool                  // false: probe the connections

	rounds    int                   // how many rounds have run
	due       time.Time             // when the next round may run
	remaining []tcpreset.Connection // the connections for the next round; the first round finds them in conntrack
}

// NewConnections returns the Connections of a host whose overlay interface is link.
func NewConnections(link string, report *telemetry.Reporter) *Connections {
	return &Connections{link: link, report: report, added: loop.NewTrigger()}
}

// Remotes returns both ends of all TCP connections in conntrack.
func (c *Connections) Remotes() []netip.Addr {
	return slices.Collect(maps.Keys(c.byRemote(hostnet.Conntrack{}.Flows)))
}

// Probe makes the local end of each connection with the selected addresses of the mesh send an ACK.
func (c *Connections) Probe(remote func(netip.Addr) bool) { c.add(&teardownRequest{remote: remote}) }

// ProbeIPv6 is Probe for IPv6 addresses. It does not read the IPv4 entries, of which a NAT router has many.
func (c *Connections) ProbeIPv6(remote func(netip.Addr) bool) {
	c.add(&teardownRequest{remote: remote, isIPv6: true})
}

// Reset ends the connections with the selected addresses of the mesh.
func (c *Connections) Reset(remote func(netip.Addr) bool) {
	c.add(&teardownRequest{remote: remote, reset: true})
}

func (c *Connections) add(r *teardownRequest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waiting = append(c.waiting, r)
	c.added.Fire()
}

// Run carries out the requests until ctx ends.
func (c *Connections) Run(ctx context.Context) error {
	var active []*teardownRequest
	for {
		if len(active) == 0 {
			select {
			case <-ctx.Done():
				return nil
			case <-c.added:
			}
		}
		c.mu.Lock()
		active = append(active, c.waiting...)
		c.waiting = nil
		c.mu.Unlock()

		began := time.Now()
		list := hostnet.Conntrack{}.IPv6Flows
		if slices.ContainsFunc(active, func(r *teardownRequest) bool { return !r.isIPv6 }) {
			list = hostnet.Conntrack{}.Flows
		}
		// The due requests share one reading of conntrack.
		table := sync.OnceValue(func() map[netip.Addr][]tcpreset.Connection { return c.byRemote(list) })
		var unfinished []*teardownRequest
		for _, r := range active {
			isDue := !r.due.After(began)
			done := isDue && c.round(ctx, r, table())
			if !done {
				unfinished = append(unfinished, r)
			}
		}
		active = unfinished
		if !loop.Sleep(ctx, max(teardownPause, time.Since(began))) {
			return nil
		}
	}
}

// round probes or resets the connections of a request, and reports whether the request is done.
// A later round leaves out the connections that have ended, and never adds a connection.
func (c *Connections) round(ctx context.Context, r *teardownRequest, table map[netip.Addr][]tcpreset.Connection) (done bool) {
	earlier := make(map[tcpreset.Connection]bool, len(r.remaining))
	for _, connection := range r.remaining {
		earlier[connection] = true
	}
	var found []tcpreset.Connection
	for addr, connections := range table {
		if !r.remote(addr) || !c.inMesh(addr) {
			continue
		}
		for _, connection := range connections {
			if r.rounds == 0 || earlier[connection] {
				found = append(found, connection)
			}
		}
	}
	if len(found) == 0 {
		return true
	}
	var err error
	if r.reset {
		r.remaining, err = tcpreset.Reset(ctx, found)
		if n := len(found) - len(r.remaining); n > 0 {
			c.report.Log.Info("reset the connections of members that have ended", "connections", n)
		}
	} else {
		r.remaining = found
		err = tcpreset.Probe(found)
	}
	c.report.WarnIf(check.Teardown, "the hosts of this site keep their connections with members that have ended", err)
	r.due = time.Now().Add(teardownPause << r.rounds)
	r.rounds++
	return len(r.remaining) == 0 || r.rounds == teardownRounds
}

// inMesh reports whether this host sends the packets for an address into the mesh, or nowhere. The connections with any other
// address must stay: a member may announce an address that is in use elsewhere, and whose route this gateway has refused.
func (c *Connections) inMesh(addr netip.Addr) bool {
	route, err := hostnet.RouteTo(addr, netip.Addr{})
	return route.Interface == c.link || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH)
}

// byRemote returns the TCP connections in conntrack by their remote address. Conntrack does not say which end is remote,
// so each connection is in the result twice.
func (c *Connections) byRemote(list func(each func(hostnet.Flow)) error) map[netip.Addr][]tcpreset.Connection {
	table := make(map[netip.Addr][]tcpreset.Connection)
	err := list(func(f hostnet.Flow) {
		if !f.TCP {
			return
		}
		// from and to are the ends after NAT, as the responder sees them.
		from := netip.AddrPortFrom(cmp.Or(f.NATFrom, f.From.Addr()), cmp.Or(f.NATPorts[0], f.From.Port()))
		to := netip.AddrPortFrom(cmp.Or(f.NATTo, f.To.Addr()), cmp.Or(f.NATPorts[1], f.To.Port()))
		initiator := tcpreset.Ends{Local: f.From, Remote: f.To}
		responder := tcpreset.Ends{Local: to, Remote: from}
		// If the initiator is remote, the connection is inbound. If the responder is remote, the connection is outbound.
		inbound := tcpreset.Connection{Outer: initiator.Reversed(), Inner: responder, Inbound: true}
		outbound := tcpreset.Connection{Outer: responder.Reversed(), Inner: initiator}
		table[f.From.Addr()] = append(table[f.From.Addr()], inbound)
		table[to.Addr()] = append(table[to.Addr()], outbound)
	})
	if err != nil { // usually a kernel without conntrack
		c.report.Log.Debug("cannot read conntrack entries", "err", err)
	}
	return table
}
