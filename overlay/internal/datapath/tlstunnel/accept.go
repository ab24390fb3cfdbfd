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
	// An accepted connection is anonymous until Identify names its member. maxAccepted limits the anonymous connections
	// in total, and maxPerNetwork limits those from one clientNetwork.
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

// Identify notes that a member has answered a fresh challenge on a path. If that is an accepted connection, it counts
// against the limit of that member from now on, and no longer against that of its address.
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

// clientNetwork returns the unit of the per-client limit: an IPv4 address, or an IPv6 /64, which one host may have.
func clientNetwork(a netip.Addr) netip.Addr {
	if a.Is4() {
		return a
	}
	p, _ := a.WithZone("").Prefix(64) // never fails
	return p.Addr()
}
