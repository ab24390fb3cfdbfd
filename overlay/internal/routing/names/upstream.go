package names

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/miekg/dns"
)

const (
	// dnsPort is the port of DNS (RFC 1035, section 4.2).
	dnsPort = 53
	// serverTimeout bounds the queries to DNS servers for one question. It leaves an asking gateway time to get the failure.
	serverTimeout = 3 * time.Second
	// retransmitAfter is the pause before a query is sent again over UDP.
	retransmitAfter = time.Second
)

// resolverConfig returns the content of the host's resolv.conf(5); nothing if the file is unreadable.
func (s *Service) resolverConfig() *dns.ClientConfig {
	if conf, err := dns.ClientConfigFromFile(s.cfg.ResolverFile); err == nil {
		return conf
	}
	return new(dns.ClientConfig)
}

// ConfiguredUpstream returns the servers that the settings name for public names.
func (s *Service) ConfiguredUpstream() []netip.AddrPort { return s.currentSettings().Upstream }

// upstream returns the servers for other names: the configured servers, or else those of the host.
func (s *Service) upstream() (servers []netip.AddrPort) {
	if servers = s.currentSettings().Upstream; len(servers) > 0 {
		return servers
	}
	for _, text := range s.resolverConfig().Servers {
		if addr, err := netip.ParseAddr(text); err == nil {
			servers = append(servers, netip.AddrPortFrom(addr, dnsPort))
		}
	}
	return servers
}

// askUpstream resolves a name outside the mesh and the granted domains.
func (s *Service) askUpstream(ctx context.Context, q question) answer {
	return s.cache.get(ctx, cacheKey{question: q}, func() answer {
		a := s.askServers(ctx, "", s.upstream(), q)
		s.countFailure(ctx, "dns.upstream-failed", a)
		// The servers give LAN addresses for mapped hosts, but an answer has the mesh addresses. No record is renamed.
		a.translate(s.cfg.Map.ToMesh, q.name, q.name)
		return a
	})
}

// askOwnServers has a question answered by a DNS server of this site. In the answer, the records for the question's name
// are renamed to answerName, and LAN addresses are translated to the addresses of the mesh.
func (s *Service) askOwnServers(ctx context.Context, q question, answerName string) answer {
	var domain string // the longest served domain that contains the name
	for _, served := range s.servedDomains() {
		if dns.IsSubDomain(served, q.name) && len(served) > len(domain) {
			domain = served
		}
	}
	a := s.askServers(ctx, domain, serversOf(s.currentSettings()), q)
	s.countFailure(ctx, "dns.server-failed", a)
	a.translate(s.cfg.Map.ToMesh, q.name, answerName)
	return a
}

// askServers returns the first final answer of some DNS servers, or SERVFAIL. domain is the granted domain of the name,
// or empty. It selects the hold-downs that apply.
func (s *Service) askServers(ctx context.Context, domain string, servers []netip.AddrPort, q question) answer {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	list := make([]forwarder, len(servers))
	for i, server := range servers {
		list[i].server = server
	}
	a, _ := s.forward(ctx, domain, list, func(ctx context.Context, f forwarder) answer {
		a := exchange(ctx, f.server, q)
		if isFinal(a.rcode) {
			s.stateOf(f).setAnswered(domain, q) // A health probe may repeat the question.
		}
		return a
	})
	return a
}

// exchange returns the final answer of a server, or SERVFAIL with the failure. ctx has a deadline.
func exchange(ctx context.Context, server netip.AddrPort, q question) answer {
	query := q.query(true) // with recursion desired
	reply, err := exchangeMessage(ctx, server, query)
	if err == nil && (reply.Rcode == dns.RcodeFormatError || reply.Rcode == dns.RcodeNotImplemented) {
		query.Extra = nil // the server may lack EDNS (RFC 6891, section 6.2.2)
		reply, err = exchangeMessage(ctx, server, query)
	}
	switch {
	case err != nil:
		return serverSilent.answer()
	case reply.Rcode == dns.RcodeRefused:
		return serverRefuses.answer()
	case !isFinal(reply.Rcode):
		return serverFails.answer()
	case len(reply.Question) != 1 || reply.Question[0].Qtype != q.qtype || !strings.EqualFold(reply.Question[0].Name, q.name):
		return serverSilent.answer() // the reply is for another question (RFC 5452, section 9.1)
	}
	return answerOf(reply)
}

// exchangeMessage queries a server over UDP, and over TCP if the reply is truncated.
func exchangeMessage(ctx context.Context, server netip.AddrPort, query *dns.Msg) (*dns.Msg, error) {
	reply, err := exchangeOver(ctx, &dns.Client{Net: "udp", Timeout: retransmitAfter}, server, query)
	if reply != nil && reply.Truncated { // err is set too if the truncated reply ends within a record.
		return exchangeOver(ctx, &dns.Client{Net: "tcp", Timeout: serverTimeout}, server, query)
	}
	return reply, err
}

// exchangeOver sends a query, and repeats the query after each timeout of the client until the deadline of ctx.
// It uses a socket of its own, so that the source port is random (RFC 5452, section 9.2).
func exchangeOver(ctx context.Context, client *dns.Client, server netip.AddrPort, query *dns.Msg) (*dns.Msg, error) {
	conn, err := client.DialContext(ctx, server.String())
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	deadline, _ := ctx.Deadline()
	for {
		reply, _, err := client.ExchangeWithConnContext(ctx, query, conn)
		if err != nil && (ctx.Err() != nil || !time.Now().Before(deadline)) {
			return nil, os.ErrDeadlineExceeded
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return reply, err
		}
	}
}
