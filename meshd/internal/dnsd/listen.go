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

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay"
)

// listener serves UDP and TCP on one address.
type listener struct {
	bound netip.AddrPort // has another port than clients use, if queries are redirected
	stop  context.CancelFunc
	done  chan struct{}
}

var (
	errOccupied = errors.New("another DNS server of this host uses the port")
	errReserved = errors.New("the port is left to another DNS server of this host, which had it and may be restarting")
)

// listen opens and closes listeners until they are those of c.
//
// A free port 53 may belong to a DNS server that starts later. So with "listen: auto" the listeners have other ports,
// and get the queries by redirection. meshd binds port 53 only if the configuration asks for a listener.
func (s *Server) listen(ctx context.Context, c conf.DNS) (found []overlay.Finding) {
	want, redirected := c.Listen, false
	if c.Auto && s.link != "" {
		addrs, err := net.InterfaceAddrs()
		if err != nil { // keep the listeners
			return []overlay.Finding{{Check: "dns-listen", Cause: "the addresses for DNS are not known: " + err.Error()}}
		}
		err = s.redirection.set(s.mesh, s.redirection.to)
		if redirected = err == nil; redirected || c.Explicit || c.Resolved {
			want = s.local(addrs)
		} else {
			found = append(found, notRedirected(err))
		}
	}
	s.closeListeners(func(at netip.AddrPort, l *listener) bool {
		return !slices.Contains(want, at) || (l.bound != at) != redirected
	})
	var busy []netip.AddrPort
	if redirected || len(s.occupied) > 0 {
		busy = inUse(want)
	}
	if redirected {
		for _, at := range busy {
			s.occupied[at] = true
		}
	}
	s.closeListeners(func(at netip.AddrPort, _ *listener) bool { return s.occupied[at] })
	var targets []netip.AddrPort
	failed := make(map[string][]string) // addresses, by cause
	for _, at := range want {
		// An IPv6 address is not available during duplicate address detection.
		if err := s.open(ctx, at, redirected, busy); err == nil {
			targets = append(targets, s.listeners[at].bound)
		} else if !c.Auto || !errors.Is(err, syscall.EADDRNOTAVAIL) {
			failed[err.Error()] = append(failed[err.Error()], at.String())
		}
	}
	for _, cause := range slices.Sorted(maps.Keys(failed)) {
		found = append(found, overlay.Finding{
			Check: "dns-listen", Cause: fmt.Sprintf("DNS queries to %s are not answered: %s", strings.Join(failed[cause], ", "), cause),
			Fix: "set dns.listen to a free port of this host, such as 127.0.0.1:1053, and let its DNS server forward to that (docs/dns.md); " +
				"if that server is gone, run meshd reload",
		})
	}
	if !redirected {
		s.redirection.close()
	} else if err := s.redirection.set(s.mesh, targets); err != nil {
		found = append(found, notRedirected(err))
	}
	return found
}

// closeListeners closes the listeners that have failed or are unwanted.
func (s *Server) closeListeners(unwanted func(netip.AddrPort, *listener) bool) {
	for at, l := range s.listeners {
		select {
		case <-l.done:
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

// local returns the DNS port of those addresses of this host that are in its LANs or in the mesh.
func (s *Server) local(addrs []net.Addr) (out []netip.AddrPort) {
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil && s.mesh.IsLocal(p.Addr()) {
			out = append(out, netip.AddrPortFrom(p.Addr(), conf.DNSPort))
		}
	}
	return out
}

// open makes sure that queries to an address have a listener. Port 53 stays with a server that has had it, because that
// server may only be restarting. busy are the addresses that have a socket now.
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
		local = netip.AddrPortFrom(at.Addr(), 0)
	}
	udp, tcp, err := bind(local)
	if local.Port() == conf.DNSPort && errors.Is(err, syscall.EADDRINUSE) {
		s.occupied[at], err = true, errOccupied
	}
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	l := &listener{netip.AddrPortFrom(at.Addr(), uint16(tcp.Addr().(*net.TCPAddr).Port)), stop, make(chan struct{})}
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
