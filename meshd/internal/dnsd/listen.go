package dnsd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// meshd must not take port 53 from another DNS server of the host, even if that server starts later or is restarting.
// Two rules serve that purpose:
//
//   - With "listen: auto", the listeners bind other ports, and the host redirects the queries for port 53 to them.
//     Port 53 stays free.
//   - An address on which another server was seen is occupied. meshd leaves the address alone until the next reload.

// listener serves UDP and TCP on one address.
type listener struct {
	bound netip.AddrPort // the address of the sockets; with redirection, its port differs from the port that clients use
	stop  context.CancelFunc
	done  chan struct{} // closed when the listener has ended
}

var (
	errOccupied = errors.New("another DNS server of this host uses the port")
	errReserved = errors.New("the port is left to another DNS server of this host, which had it and may be restarting")
)

// listen opens and closes listeners until they match c, and returns warnings about the addresses that it cannot serve.
//
// If the host cannot redirect, meshd binds port 53 only if the configuration asks for a listener, with the key listen or
// resolved.
func (s *Server) listen(ctx context.Context, c conf.DNS) (found []core.Finding) {
	want := c.Listen
	redirected := false
	if c.Auto && s.link != "" {
		addrs, err := net.InterfaceAddrs()
		if err != nil { // keep the listeners
			return []core.Finding{{Check: check.DNSListen, Cause: "the addresses for DNS are not known: " + err.Error()}}
		}
		err = s.redirection.set(s.mesh, s.redirection.to) // with unchanged targets, this only tests whether the host can redirect
		redirected = err == nil
		if redirected || c.Explicit || c.Resolved {
			want = s.local(addrs)
		} else {
			found = append(found, notRedirected(err))
		}
	}
	// A listener is closed if its address is not wanted, or if it has to change between redirection and a direct bind.
	s.closeListeners(func(at netip.AddrPort, l *listener) bool {
		isRedirected := l.bound != at
		return !slices.Contains(want, at) || isRedirected != redirected
	})
	busy := s.yieldToOtherServers(want, redirected)
	targets, failures := s.openListeners(ctx, c, want, redirected, busy)
	found = append(found, failures...)
	if !redirected {
		s.redirection.close()
	} else if err := s.redirection.set(s.mesh, targets); err != nil {
		found = append(found, notRedirected(err))
	}
	return found
}

// yieldToOtherServers closes the listeners on occupied addresses. busy are the addresses of want that have a socket on
// port 53 at present. With redirection, meshd itself has no socket on port 53, so each busy address becomes occupied.
// Without redirection, busy only selects the error that open returns for an occupied address.
func (s *Server) yieldToOtherServers(want []netip.AddrPort, redirected bool) (busy []netip.AddrPort) {
	// Reading the kernel's whole table of sockets takes milliseconds, so a change of the host alone does not repeat it.
	lacksListener := slices.ContainsFunc(want, func(at netip.AddrPort) bool { return s.listeners[at] == nil })
	isDue := lacksListener || s.scanned.IsZero()
	needsTable := redirected || len(s.occupied) > 0 // otherwise a failed bind shows another server
	if needsTable && isDue {
		busy = inUse(want)
		s.scanned = time.Now()
	}
	if redirected {
		for _, at := range busy {
			s.occupied[at] = true
		}
	}
	s.closeListeners(func(at netip.AddrPort, _ *listener) bool { return s.occupied[at] })
	return busy
}

// openListeners calls open for each address of want. It returns the bound addresses of the listeners, and one warning
// for each cause of failure.
func (s *Server) openListeners(
	ctx context.Context, c conf.DNS, want []netip.AddrPort, redirected bool, busy []netip.AddrPort,
) (targets []netip.AddrPort, found []core.Finding) {
	failed := make(map[string][]string) // addresses, by cause
	for _, at := range want {
		err := s.open(ctx, at, redirected, busy)
		switch {
		case err == nil:
			targets = append(targets, s.listeners[at].bound)
		case c.Auto && errors.Is(err, syscall.EADDRNOTAVAIL):
			// An IPv6 address is not available during duplicate address detection. The next pass tries again.
		default:
			failed[err.Error()] = append(failed[err.Error()], at.String())
		}
	}
	for _, cause := range slices.Sorted(maps.Keys(failed)) {
		found = append(found, core.Finding{
			Check: check.DNSListen, Cause: fmt.Sprintf("DNS queries to %s are not answered: %s", strings.Join(failed[cause], ", "), cause),
			Fix: "set dns.listen to a free port of this host, such as 127.0.0.1:1053, and let its DNS server forward to that (docs/dns.md); " +
				"if that server is gone, run meshd reload",
		})
	}
	return targets, found
}

// closeListeners closes the listeners that have failed or are unwanted.
func (s *Server) closeListeners(unwanted func(netip.AddrPort, *listener) bool) {
	for at, l := range s.listeners {
		select {
		case <-l.done: // the listener has failed
		default:
			if !unwanted(at, l) {
				continue
			}
		}
		l.stop()
		<-l.done
		delete(s.listeners, at)
	}
}

// local returns, with port 53, each of addrs that is in the gateway's LANs or in the mesh.
func (s *Server) local(addrs []net.Addr) (out []netip.AddrPort) {
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil && s.mesh.IsLocal(p.Addr()) {
			out = append(out, netip.AddrPortFrom(p.Addr(), conf.DNSPort))
		}
	}
	return out
}

// open makes sure that queries to at have a listener. It leaves port 53 to another server that has had the port, because
// that server may only be restarting. busy are the addresses that have a socket at present.
func (s *Server) open(ctx context.Context, at netip.AddrPort, redirected bool, busy []netip.AddrPort) error {
	if s.listeners[at] != nil {
		return nil
	}
	if s.occupied[at] {
		if !slices.Contains(busy, at) {
			return errReserved
		}
		return errOccupied
	}
	local := at
	if redirected {
		local = netip.AddrPortFrom(at.Addr(), 0) // the kernel picks a free port
	}
	udp, tcp, err := bind(local)
	if local.Port() == conf.DNSPort && errors.Is(err, syscall.EADDRINUSE) {
		s.occupied[at] = true
		err = errOccupied
	}
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	port := uint16(tcp.Addr().(*net.TCPAddr).Port)
	l := &listener{bound: netip.AddrPortFrom(at.Addr(), port), stop: stop, done: make(chan struct{})}
	s.listeners[at] = l
	s.log.Info("DNS server listens", "listen", at)
	s.running.Go(func() {
		defer close(l.done)
		if err := s.mesh.Serve(ctx, udp, tcp); err != nil {
			s.log.Warn("DNS server has stopped", "listen", at, "err", err)
		}
	})
	return nil
}

// bind opens a TCP and a UDP socket with the same port.
func bind(at netip.AddrPort) (net.PacketConn, net.Listener, error) {
	tcp, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
	if err != nil {
		return nil, nil, err
	}
	udp, err := net.ListenPacket("udp", tcp.Addr().String())
	if err != nil {
		return nil, nil, errors.Join(err, tcp.Close())
	}
	return udp, tcp, nil
}
