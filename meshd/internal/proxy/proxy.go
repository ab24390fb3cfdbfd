// Package proxy connects a gateway without a network interface (device: netstack) to the programs of its host: a SOCKS5
// and HTTP proxy, port forwards in both directions, and a LAN that is served through sockets of the host.
//
// The keys of meshd.yaml are proxy (SOCKS5 and HTTP), forward (a port of the host leads into the mesh, as with ssh -L),
// expose (a port in the mesh leads to the host, as with ssh -R) and proxyLAN (other sites reach the host's LAN).
//
// What arrives from the host is sent only into the mesh. What arrives from the mesh has passed the ACL, and is sent
// only to the configured addresses.
package proxy

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// dialTimeout bounds a connection attempt. It exceeds the time that a dial of the mesh waits for a gateway.
const dialTimeout = 30 * time.Second

// dialFunc has the signature of net.Dialer.DialContext.
type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// Mesh is the part of core.Mesh that the proxies use.
type Mesh interface {
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
	Listen(network, address string) (net.Listener, error)
	ListenPacket(network, address string) (net.PacketConn, error)
	Addrs() []netip.Addr
	Destinations() core.Destinations
	ProxyLAN(prefixes []netip.Prefix, dial func(ctx context.Context, network, address string) (net.Conn, error)) (stop func(), err error)
}

// Error says which key of the configuration could not be put into effect.
type Error struct {
	Key string // such as forward[0]
	Err error
}

func (e *Error) Error() string { return e.Key + ": " + e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

// Set is the running proxies of a gateway.
type Set struct {
	log          *slog.Logger
	auth         conf.ProxyAuth
	destinations func() core.Destinations
	stop         context.CancelFunc
	running      sync.WaitGroup
}

// Start opens all listeners of c, which run until Close. If a listener fails, Start closes the others and returns an *Error.
func Start(mesh Mesh, c conf.Proxies, log *slog.Logger) (*Set, error) {
	ctx, stop := context.WithCancel(context.Background())
	s := &Set{log: log, auth: c.Auth, destinations: mesh.Destinations, stop: stop}
	if err := s.start(ctx, mesh, c); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// Close closes the listeners, resets the connections, and waits until the ports are free.
func (s *Set) Close() {
	s.stop()
	s.running.Wait()
}

// start opens the listeners for the keys proxy, forward, expose and proxyLAN, in that order. It stops at the first error.
func (s *Set) start(ctx context.Context, mesh Mesh, c conf.Proxies) error {
	toMesh := s.dialer(mesh.DialContext)
	toHost := s.dialer((&net.Dialer{Control: refuseBroadcast}).DialContext)
	if c.Listen.IsValid() {
		l, err := host{}.Listen("tcp", c.Listen.String())
		if err != nil {
			return &Error{"proxy", err}
		}
		s.serveProxy(ctx, l, toMesh)
		s.log.Info("SOCKS5 and HTTP proxy listens", "listen", l.Addr())
	}
	for i, f := range c.Forward {
		if err := s.forward(ctx, host{}, f.Protocol, f.Listen.String(), toMesh, f.To); err != nil {
			return &Error{fmt.Sprintf("forward[%d]", i), err}
		}
	}
	for i, e := range c.Expose {
		for _, addr := range exposeAddrs(mesh.Addrs(), c.LAN) {
			if err := s.forward(ctx, mesh, e.Protocol, net.JoinHostPort(addr, strconv.Itoa(int(e.Port))), toHost, e.To); err != nil {
				return &Error{fmt.Sprintf("expose[%d]", i), err}
			}
		}
	}
	if len(c.LAN) > 0 {
		stop, err := mesh.ProxyLAN(c.LAN, s.dialer((&net.Dialer{Control: refuseOwnListeners(c)}).DialContext))
		if err != nil {
			return &Error{"proxyLAN", err}
		}
		s.running.Go(func() { <-ctx.Done(); stop() })
		s.log.Info("LAN is proxied", "route", c.LAN)
	}
	return nil
}

// exposeAddrs returns the addresses on which an exposed port listens in the mesh. Without a proxied LAN, that is the
// wildcard. With a proxied LAN, the wildcard would take the port from every host of the LAN, so the result has the
// gateway's addresses outside that LAN.
func exposeAddrs(addrs []netip.Addr, lan []netip.Prefix) (hosts []string) {
	if len(lan) == 0 {
		return []string{""} // the wildcard
	}
	for _, a := range addrs {
		if !slices.ContainsFunc(lan, func(p netip.Prefix) bool { return p.Contains(a) }) {
			hosts = append(hosts, a.String())
		}
	}
	return hosts
}

// dialer wraps dial, so that each attempt ends after dialTimeout and each failure is logged.
func (s *Set) dialer(dial dialFunc) dialFunc {
	failures := newFailureLog(s.log)
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		limited, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		conn, err := dial(limited, network, address)
		if err != nil && ctx.Err() == nil {
			failures.report(err)
		}
		return conn, err
	}
}

// closeAtEnd closes c when ctx ends; Close waits for that.
func (s *Set) closeAtEnd(ctx context.Context, c io.Closer) {
	s.running.Go(func() {
		<-ctx.Done()
		_ = c.Close()
	})
}
