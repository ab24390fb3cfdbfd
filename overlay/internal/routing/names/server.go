package names

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/net/netutil"
	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/site"
)

const (
	// udpSize is the largest UDP message: the minimum MTU of IPv6 less the headers.
	udpSize = 1280 - 40 - 8
	// maxQueries and maxConnections bound what waits for an answer on one pair of sockets.
	maxQueries     = 1024
	maxConnections = 128
)

// Serve answers DNS queries on two sockets until ctx ends, which returns nil, or until one fails. It closes both.
func (s *Service) Serve(ctx context.Context, udp net.PacketConn, tcp net.Listener) error {
	group, serving := errgroup.WithContext(ctx)
	pending := make(chan struct{}, maxQueries)
	for _, server := range []*dns.Server{{PacketConn: udp, UDPSize: udpSize}, {Listener: netutil.LimitListener(timedListener{tcp}, maxConnections)}} {
		server.MsgInvalidFunc = func([]byte, error) { s.cfg.Report.Count("dns.malformed") }
		server.Handler = dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
			select {
			case pending <- struct{}{}:
				defer func() { <-pending }()
			default:
				s.cfg.Report.Count("dns.limited")
				return
			}
			client, _ := netip.ParseAddrPort(w.RemoteAddr().String()) // an invalid one is refused
			reply := s.Answer(serving, client.Addr().Unmap(), query)
			reply.Truncate(sizeLimit(query, server.Listener != nil))
			_ = w.WriteMsg(reply) // the client asks again
		})
		server.NotifyStartedFunc = func() { // Shutdown fails before this
			group.Go(func() error { <-serving.Done(); return server.Shutdown() })
		}
		group.Go(server.ActivateAndServe)
	}
	err := group.Wait()
	_ = errors.Join(udp.Close(), tcp.Close()) // a server that has started has closed its socket
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// timedListener gives writes a deadline, which package dns does not: a client that does not read would block Shutdown.
type timedListener struct{ net.Listener }

func (l timedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return timedConn{conn}, nil
}

type timedConn struct{ net.Conn }

func (c timedConn) Write(b []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(queryTimeout)) // the write fails too
	n, err := c.Conn.Write(b)
	if err != nil {
		_ = c.Close() // a part of a message may have been sent
	}
	return n, err
}

func sizeLimit(query *dns.Msg, tcp bool) int {
	if tcp {
		return dns.MaxMsgSize
	}
	if opt := query.IsEdns0(); opt != nil {
		return min(int(opt.UDPSize()), udpSize)
	}
	return dns.MinMsgSize
}

// Answer returns the reply to a query. It refuses clients that may not use the mesh, and names outside
// the mesh: it never recurses. Clients in the LANs get the LAN addresses of mapped hosts; attached peers, whose packets
// are translated, get those of the mesh.
func (s *Service) Answer(ctx context.Context, client netip.Addr, query *dns.Msg) *dns.Msg {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	reply, opt := new(dns.Msg).SetReply(query), query.IsEdns0()
	if opt != nil {
		reply.SetEdns0(udpSize, false)
	}
	_, inMesh := s.cfg.Routes.Owner(client)
	attached := s.cfg.Routes.Site().Locate(client).Kind == site.AttachedPeer
	local := client.IsLoopback() || !attached && s.IsLocal(client) || !attached && !inMesh && s.cfg.Host.Admits(client)
	switch {
	case !local && !attached && !inMesh:
		s.cfg.Report.Count("dns.client-refused")
		reply.Rcode = dns.RcodeRefused
	case query.Opcode != dns.OpcodeQuery:
		reply.Rcode = dns.RcodeNotImplemented
	case len(query.Question) != 1:
		reply.Rcode = dns.RcodeFormatError
	case opt != nil && opt.Version() != 0:
		reply.Rcode = dns.RcodeBadVers
	case !isSupported(query.Question[0]):
		reply.Rcode = dns.RcodeRefused
	default:
		s.fill(ctx, reply, local)
	}
	return reply
}

// isSupported refuses other classes, and zone transfers.
func isSupported(q dns.Question) bool {
	return q.Qclass == dns.ClassINET && q.Qtype != dns.TypeAXFR && q.Qtype != dns.TypeIXFR
}

// fill answers the question of a reply.
func (s *Service) fill(ctx context.Context, reply *dns.Msg, local bool) {
	mapping := s.cfg.Map
	if !local {
		mapping = nil
	}
	q, a, zone := reply.Question[0], answer{rcode: dns.RcodeRefused}, s.domain
	q.Name = dns.CanonicalName(q.Name)
	if addr, ok := parseReverse(q.Name); ok {
		_, zone, _ = strings.Cut(q.Name, ".")
		addr = mapping.ToMesh(addr)
		q.Name = reverseName(addr)
		a = s.reverse(ctx, q, addr)
	} else if dns.IsSubDomain(s.domain, q.Name) {
		a = s.forward(ctx, q)
	}
	translate(a.records, mapping.ToLAN, q.Name, reply.Question[0].Name) // resolvers may compare the case
	reply.Rcode, reply.Answer, reply.Authoritative = a.rcode, a.records, isFinal(a.rcode)
	// Stub resolvers try their next server if recursion is not available, also for a final answer.
	reply.RecursionAvailable = reply.Authoritative
	if reply.Authoritative && len(a.records) == 0 {
		reply.Ns = []dns.RR{s.soa(zone)}
	}
}
