package tlstunnel

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

const (
	// maxAccepted limits the anonymous connections in total, and maxOfOne those from one address.
	maxAccepted = 512
	maxOfOne    = 16
	// maxOfMember limits the connections of one member. It dials each public endpoint of a relay, which has 8 at most.
	maxOfMember = 8
	expelTime   = 2 * time.Second
)

// take serves an accepted connection, within the limits.
func (l *Pool) take(conn net.Conn, cfg *tls.Config) {
	remote, ok := conn.RemoteAddr().(*net.TCPAddr)
	if !ok {
		_ = conn.Close()
		return
	}
	end := netip.AddrPortFrom(remote.AddrPort().Addr().Unmap(), remote.AddrPort().Port())
	who := network(end.Addr())
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed || l.total >= maxAccepted || l.accepted[who] >= maxOfOne {
		l.refused.Add(1)
		_ = conn.Close()
		return
	}
	l.total++
	l.accepted[who]++
	c := newTunnel(l, via.TLS(end), end)
	ctx, stop := context.WithCancel(l.ctx)
	c.stop = stop
	l.wg.Go(func() { // ends with the connection, or with Close
		defer stop()
		if err := c.serve(ctx, tls.Server(newTransport(conn), cfg)); err != nil {
			l.log.Debug("connection over TLS ended", "endpoint", end, "err", err)
		}
		l.forget(c)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.releaseLocked(c)
	})
}

// releaseLocked takes an accepted connection out of the limit that it counts against.
func (l *Pool) releaseLocked(c *tunnel) {
	if !c.member.IsZero() {
		if l.members[c.member] = slices.DeleteFunc(l.members[c.member], func(other *tunnel) bool { return other == c }); len(l.members[c.member]) == 0 {
			delete(l.members, c.member)
		}
		return
	}
	l.total--
	who := network(c.end.Addr())
	if l.accepted[who]--; l.accepted[who] == 0 {
		delete(l.accepted, who)
	}
}

// Identify notes that a member has answered a fresh challenge on a path. If that is an accepted connection, it counts
// against the limit of that member from now on, and no longer against that of its address.
func (l *Pool) Identify(way via.Path, member trust.GatewayID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.open[way]
	if c == nil || c.stop == nil || !c.member.IsZero() {
		return
	}
	l.releaseLocked(c)
	c.member, l.members[member] = member, append(l.members[member], c)
	if all := l.members[member]; len(all) > maxOfMember { // the oldest may be left from before a restart
		l.refused.Add(1)
		all[0].stop()
		l.releaseLocked(all[0])
	}
}

// Expel ends the connections of a former member, after a time in which it can learn of its revocation.
func (l *Pool) Expel(member trust.GatewayID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.members[member] {
		time.AfterFunc(expelTime, c.stop)
	}
}

// Refused is how many connections were closed because of a limit.
func (l *Pool) Refused() uint64 { return l.refused.Load() }

// network is the unit of the per-client limit: in IPv6 one host has a whole /64.
func network(a netip.Addr) netip.Addr {
	if a.Is4() {
		return a
	}
	p, _ := a.WithZone("").Prefix(64) // never fails
	return p.Addr()
}
