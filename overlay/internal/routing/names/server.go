package names

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/net/netutil"
	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	// udpSize is the largest UDP message: the minimum MTU of IPv6 less the headers.
	udpSize = 1280 - 40 - 8
	// maxQueries bounds the queries that wait for an answer on a UDP socket. Over TCP there are at most maxConnections
	// connections, each with maxPipelined such queries.
	maxQueries     = 8192
	maxPipelined   = 32
	maxConnections = 128
	// receiveBuffer holds a burst of some thousand queries, if net.core.rmem_max allows.
	receiveBuffer = 2 << 20
	// idleTimeout closes a connection without queries (RFC 7766, section 6.2.3). It exceeds pipelineLife.
	idleTimeout = 8 * time.Second
)

// Serve answers DNS queries on two sockets until ctx ends, which returns nil, or until a socket fails. It closes both sockets.
func (s *Service) Serve(ctx context.Context, udp net.PacketConn, tcp net.Listener) error {
	group, serving := errgroup.WithContext(ctx)
	s.serveUDP(serving, group, udp)
	group.Go(func() error { return s.serveTCP(serving, group, netutil.LimitListener(tcp, maxConnections)) })
	err := group.Wait()
	_ = errors.Join(udp.Close(), tcp.Close()) // a server that has started has closed its socket
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// serveUDP starts a UDP server in group, and returns at once. The server stops when ctx ends.
func (s *Service) serveUDP(ctx context.Context, group *errgroup.Group, conn net.PacketConn) {
	if socket, ok := conn.(*net.UDPConn); ok {
		_ = socket.SetReadBuffer(receiveBuffer) // the default serves as well, with shorter bursts
	}
	pending := make(chan struct{}, maxQueries)
	server := &dns.Server{PacketConn: conn, UDPSize: udpSize, MsgInvalidFunc: func([]byte, error) { s.cfg.Report.Count("dns.malformed") }}
	// Answer rejects the unsupported queries itself, because the rejections of package dns lack the OPT record.
	server.MsgAcceptFunc = func(h dns.Header) dns.MsgAcceptAction {
		if dns.DefaultMsgAcceptFunc(h) == dns.MsgIgnore {
			return dns.MsgIgnore
		}
		return dns.MsgAccept
	}
	server.Handler = dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		select {
		case pending <- struct{}{}:
			defer func() { <-pending }()
		default:
			s.cfg.Report.Count("dns.limited")
			return
		}
		reply := s.Answer(ctx, clientAddr(w.RemoteAddr()), query)
		limit := dns.MinMsgSize
		if opt := query.IsEdns0(); opt != nil {
			limit = min(int(opt.UDPSize()), udpSize)
		}
		reply.Truncate(limit)
		_ = w.WriteMsg(reply) // the client asks again
	})
	server.NotifyStartedFunc = func() { // Shutdown fails on a server that has not started yet.
		group.Go(func() error { <-ctx.Done(); return server.Shutdown() })
	}
	group.Go(server.ActivateAndServe)
}

// serveTCP accepts connections until ctx ends, and answers the queries of each connection concurrently.
// The server of package dns would answer them one after the other.
func (s *Service) serveTCP(ctx context.Context, group *errgroup.Group, listener net.Listener) error {
	defer context.AfterFunc(ctx, func() { _ = listener.Close() })()
	for {
		conn, err := listener.Accept()
		if errors.Is(err, syscall.EMFILE) && loop.Sleep(ctx, retransmitAfter) { // A file descriptor may be free by then.
			continue
		}
		if err != nil {
			return err
		}
		group.Go(func() error {
			defer conn.Close()
			answerPipelined(ctx, conn, make(chan struct{}, maxPipelined), func(ctx context.Context, b []byte) []byte {
				query := new(dns.Msg)
				if query.Unpack(b) != nil || query.Response {
					s.cfg.Report.Count("dns.malformed")
					return answer{rcode: dns.RcodeFormatError}.pack(0)
				}
				reply := s.Answer(ctx, clientAddr(conn.RemoteAddr()), query)
				reply.Truncate(dns.MaxMsgSize)
				b, _ = reply.Pack() // the client asks again
				return b
			})
			return nil
		})
	}
}

// clientAddr returns the IP address of a client. For a client without one, it returns an invalid address, which Answer refuses.
func clientAddr(a net.Addr) netip.Addr {
	client, _ := netip.ParseAddrPort(a.String())
	return client.Addr().Unmap()
}

// Answer returns the reply to a query. What a client may resolve depends on where the client is:
//
//   - A client that may not use the mesh is refused.
//   - A client at another site gets only the names of the mesh and of the granted domains.
//   - A local client, on this host or in a LAN of this site, also gets other names. It gets all other names if an exit
//     node or upstream servers are configured, and otherwise only public names.
//   - An attached peer gets all names.
//
// Local clients get the LAN addresses of mapped hosts. Attached peers, whose packets are translated, get the mesh addresses.
func (s *Service) Answer(ctx context.Context, client netip.Addr, query *dns.Msg) *dns.Msg {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	reply := new(dns.Msg).SetReply(query)
	opt := query.IsEdns0()
	if opt != nil {
		reply.SetEdns0(udpSize, opt.Do()) // RFC 3225, section 3
	}
	_, inMesh := s.cfg.Routes.Owner(client)
	attached := s.cfg.Routes.Site().Locate(client).Kind == site.AttachedPeer
	local := client.IsLoopback()
	if !local && !attached {
		// An unannounced client that this host admits to the mesh, such as a container, is local too.
		local = s.IsLocal(client) || (!inMesh && s.cfg.Host.Admits(client))
	}
	q, supported := questionOf(query)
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
	case !supported:
		reply.Rcode = dns.RcodeRefused
	case s.receiveLeakProbe(q.name): // This gateway's own test query has come back through a DNS server of the host (leak.go).
		reply.Rcode = dns.RcodeNameError
		reply.RecursionAvailable = true
	case attached, local && s.hasResolverConfigured():
		s.fill(ctx, reply, q, local, allOtherNames)
	case local:
		s.fill(ctx, reply, q, local, publicNames)
	default:
		s.fill(ctx, reply, q, local, noOtherNames)
	}
	return reply
}

// hasResolverConfigured reports whether the configuration says where to resolve other names: at an exit node or at upstream servers.
func (s *Service) hasResolverConfigured() bool {
	return s.cfg.ExitNode != "" || len(s.currentSettings().Upstream) > 0
}

// fill resolves a question, and writes the answer into reply. A local client asks for and gets the LAN addresses of
// mapped hosts, so fill translates reverse names to mesh addresses, and address records back to LAN addresses.
func (s *Service) fill(ctx context.Context, reply *dns.Msg, q question, local bool, may scope) {
	mapping := s.cfg.Map
	if !local {
		mapping = nil // An empty table translates nothing.
	}
	asked := q.name
	if p, _ := parseReverse(q.name); p.IsValid() {
		leadingLabels := q.name[:len(q.name)-len(reversePrefixName(p))]
		inMesh := netip.PrefixFrom(mapping.ToMesh(p.Addr()), p.Bits())
		q.name = leadingLabels + reversePrefixName(inMesh)
	}
	a := s.resolve(ctx, q, may)
	// The records get the name exactly as the client has written it, because resolvers may compare the case.
	a.translate(mapping.ToLAN, q.name, reply.Question[0].Name)
	if asked != q.name && len(a.authority) > 0 { // The SOA record must be that of the reverse zone that the client has asked for.
		p, _ := parseReverse(asked)
		a.authority = []dns.RR{soa(reverseApex(p))}
	}
	kind := s.authorityOf(q.name).kind
	reply.Rcode, reply.Answer, reply.Ns = a.rcode, a.records, a.authority
	reply.Authoritative = isFinal(a.rcode) && (kind == siteZone || kind == reverseZone)
	// Stub resolvers try their next server if recursion is not available, also for a final answer.
	reply.RecursionAvailable = isFinal(a.rcode) || may == allOtherNames
}
