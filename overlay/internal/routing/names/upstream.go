package names

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/internal/finding"
)

const (
	// serverTimeout bounds the queries to DNS servers for one question. It leaves an asking gateway time to get the failure.
	serverTimeout = 3 * time.Second
	// retransmitAfter is the pause before a query is sent again over UDP.
	retransmitAfter = time.Second
)

var errOtherQuestion = errors.New("the reply is for another question")

// resolverConfig returns the content of the host's resolv.conf(5); nothing if the file is unreadable.
func (s *Service) resolverConfig() *dns.ClientConfig {
	if conf, err := dns.ClientConfigFromFile(s.cfg.ResolverFile); err == nil {
		return conf
	}
	return new(dns.ClientConfig)
}

// upstream returns the servers for other names: the configured servers, or else those of the host.
func (s *Service) upstream() (servers []netip.AddrPort) {
	if servers = s.current().Upstream; len(servers) > 0 {
		return servers
	}
	for _, text := range s.resolverConfig().Servers {
		if addr, err := netip.ParseAddr(text); err == nil {
			servers = append(servers, netip.AddrPortFrom(addr, 53))
		}
	}
	return servers
}

// askUpstream resolves a name outside the mesh and the granted domains.
func (s *Service) askUpstream(ctx context.Context, q question) answer {
	return s.cache.get(ctx, cacheKey{question: q}, func() answer {
		return s.askServers(ctx, "dns.upstream-failed", s.upstream(), q, q.name)
	})
}

// askServers has a question answered by a DNS server. The answer is for the name as, and has the addresses of the mesh.
func (s *Service) askServers(ctx context.Context, counter string, servers []netip.AddrPort, q question, as string) answer {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	list := make([]forwarder, len(servers))
	for i, server := range servers {
		list[i].server = server
	}
	a := s.forward(ctx, counter, list, func(ctx context.Context, f forwarder) (answer, error) { return exchange(ctx, f.server, q) })
	a.translate(s.cfg.Map.ToMesh, q.name, as)
	return a
}

// exchange queries a server over UDP, and over TCP if the reply is truncated. ctx has a deadline.
func exchange(ctx context.Context, server netip.AddrPort, q question) (answer, error) {
	query := q.query(true)
	reply, err := exchangeOver(ctx, &dns.Client{Net: "udp", Timeout: retransmitAfter}, server, query)
	if reply != nil && reply.Truncated { // also if it ends within a record
		reply, err = exchangeOver(ctx, &dns.Client{Net: "tcp", Timeout: serverTimeout}, server, query)
	}
	if err != nil {
		return answer{}, err
	}
	if isFinal(reply.Rcode) && (len(reply.Question) != 1 || reply.Question[0].Qtype != q.kind || !strings.EqualFold(reply.Question[0].Name, q.name)) {
		return answer{}, errOtherQuestion // RFC 5452, section 9.1
	}
	return answerOf(reply), nil
}

// exchangeOver uses a socket of its own, so that the source port is random (RFC 5452, section 9.2).
func exchangeOver(ctx context.Context, client *dns.Client, server netip.AddrPort, query *dns.Msg) (*dns.Msg, error) {
	conn, err := client.DialContext(ctx, server.String())
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	for deadline, _ := ctx.Deadline(); ; {
		reply, _, err := client.ExchangeWithConnContext(ctx, query, conn)
		if err != nil && (ctx.Err() != nil || !time.Now().Before(deadline)) {
			return nil, os.ErrDeadlineExceeded
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return reply, err
		}
	}
}

// checkServers warns of the DNS servers that do not answer, and reports whether there are any. The upstream servers get
// a query only after they have failed, because most gateways never need them.
func (s *Service) checkServers(ctx context.Context) (silent bool) {
	var found []finding.Finding
	probe := func(server netip.AddrPort, zone, role, fix string) {
		attempt, cancel := context.WithTimeout(ctx, serverTimeout)
		defer cancel()
		_, err := exchange(attempt, server, question{name: zone, kind: dns.TypeSOA})
		if s.stateOf(forwarder{server: server}).failed.Store(err != nil); err != nil {
			found = append(found, finding.Finding{Cause: fmt.Sprintf("%s %v does not answer queries of this gateway", role, server), Fix: fix})
		}
	}
	for _, server := range s.current().Servers {
		probe(server, append(s.served(), s.origin(s.self()))[0], "the site's DNS server",
			"start the server, and let it answer for the site's zones without forwarding them to meshd; or correct dns.server")
	}
	for _, server := range s.upstream() {
		if s.stateOf(forwarder{server: server}).failed.Load() {
			probe(server, ".", "the upstream DNS server", "correct /etc/resolv.conf, or set dns.upstream")
		}
	}
	if ctx.Err() == nil {
		s.cfg.Report.Set("dns server", found...)
	}
	return len(found) > 0
}
