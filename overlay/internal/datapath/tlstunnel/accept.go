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
	// Any host can connect, so each accepted connection counts against a limit. A connection is anonymous at first.
	// maxAccepted limits the anonymous connections in total, and maxPerNetwork limits those from one clientNetwork.
	// Once Identify has named its member, a connection counts against maxPerMember instead. The members behind one NAT
	// therefore do not share a limit.
	maxAccepted   = 512
	maxPerNetwork = 16
	// maxPerMember limits the connections of one member. A member dials each public endpoint of a relay, and a relay has
	// 8 endpoints at most.
	maxPerMember = 8
	// expelTime is how long Expel leaves a connection open.
	expelTime = 2 * time.Second
)

// accept serves a new connection in a goroutine, or closes the connection if it exceeds a limit.
func (l *Pool) accept(conn net.Conn, cfg *tls.Config) {
	remote, ok := conn.RemoteAddr().(*net.TCPAddr)
	if !ok {
		_ = conn.Close()
		return
	}
	end := netip.AddrPortFrom(remote.AddrPort().Addr().Unmap(), remote.AddrPort().Port())
	client := clientNetwork(end.Addr())
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed || l.anonymousTotal >= maxAccepted || l.anonymous[client] >= maxPerNetwork {
		l.refused.Add(1)
		_ = conn.Close()
		return
	}
	l.anonymousTotal++
	l.anonymous[client]++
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
		l.members[c.member] = slices.DeleteFunc(l.members[c.member], func(other *tunnel) bool { return other == c })
		if len(l.members[c.member]) == 0 {
			delete(l.members, c.member)
		}
		return
	}
	l.anonymousTotal--
	client := clientNetwork(c.remote.Addr())
	l.anonymous[client]--
	if l.anonymous[client] == 0 {
		delete(l.anonymous, client)
	}
}

// Identify records which member is at the other end of a path. Call it when the member has answered a fresh challenge
// there, which a replay cannot do. An accepted connection then counts against the limit of that member instead of the
// limit of its address. For a dialled connection, Identify does nothing.
func (l *Pool) Identify(path via.Path, member trust.GatewayID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.open[path]
	isAccepted := c != nil && c.stop != nil
	if !isAccepted || !c.member.IsZero() {
		return
	}
	l.releaseLocked(c)
	c.member = member
	l.members[member] = append(l.members[member], c)
	if all := l.members[member]; len(all) > maxPerMember { // Close the oldest connection, which may be left from before a restart.
		l.refused.Add(1)
		all[0].stop()
		l.releaseLocked(all[0])
	}
}

// Expel ends the accepted connections of a revoked member. It waits for expelTime, so that the member can still learn of
// its revocation.
func (l *Pool) Expel(member trust.GatewayID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.members[member] {
		time.AfterFunc(expelTime, c.stop)
	}
}

// Refused is how many connections were closed because of a limit.
func (l *Pool) Refused() uint64 { return l.refused.Load() }

// clientNetwork returns the unit of the per-client limit: an IPv4 address, or an IPv6 /64, which one host may have.
func clientNetwork(a netip.Addr) netip.Addr {
	if a.Is4() {
		return a
	}
	p, _ := a.WithZone("").Prefix(64) // never fails
	return p.Addr()
}
