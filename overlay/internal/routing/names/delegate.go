package names

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/overlay/internal/identity/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
)

// A site's own DNS server is queried by that site's gateway, for all others. So it may listen on loopback, needs no
// rule in the ACL, and gets no query for any other zone.

const (
	// maxExchanges bounds the concurrent queries to the server, and ends a forwarding loop.
	maxExchanges = 64
	// exchangeTimeout leaves the asking gateway time for the site's other gateway.
	exchangeTimeout = 1500 * time.Millisecond
)

var errNotOurs = errors.New("no DNS server of this site answers for that name")

// delegate has a question answered by the DNS server behind one of a site's gateways.
func (s *Service) delegate(ctx context.Context, q dns.Question, gateways []source) answer {
	query, err := (&dns.Msg{Question: []dns.Question{q}}).Pack()
	if err != nil {
		return answer{rcode: dns.RcodeFormatError}
	}
	for _, g := range gateways {
		req, resp, reply := peerapi.Request{Op: peerapi.OpResolve, Object: query}, peerapi.Response{}, new(dns.Msg)
		switch {
		case s.isSelf(g.Record):
			err = s.HandleResolve(ctx, g.ID, req, &resp)
		case s.cfg.Peers.Alive(g.ID):
			resp, err = s.cfg.API.Ask(ctx, g.ID, req)
		default:
			continue
		}
		if err == nil && len(resp.Object) <= dns.MaxMsgSize && reply.Unpack(resp.Object) == nil && isFinal(reply.Rcode) {
			return answer{reply.Rcode, s.inBailiwick(g.Record, q, reply.Answer)}
		}
	}
	return answer{rcode: dns.RcodeServerFailure}
}

func isFinal(rcode int) bool { return rcode == dns.RcodeSuccess || rcode == dns.RcodeNameError }

// inBailiwick returns the records that a gateway may answer with: those in its zone, without addresses of others.
func (s *Service) inBailiwick(from *record.Record, q dns.Question, records []dns.RR) []dns.RR {
	origin := s.origin(from)
	return slices.DeleteFunc(records, func(rr dns.RR) bool {
		h := rr.Header()
		ok := dns.IsSubDomain(origin, h.Name)
		switch rr := rr.(type) {
		case *dns.A, *dns.AAAA:
			a, _ := addressOf(rr)
			ok = ok && holds(from, a)
		case *dns.PTR:
			ok = (ok || dns.CanonicalName(h.Name) == q.Name) && dns.IsSubDomain(origin, rr.Ptr)
		case *dns.NS, *dns.OPT, *dns.TSIG: // they would lead resolvers past the gateway, or are no data
			ok = false
		}
		if !ok || h.Class != dns.ClassINET {
			s.cfg.Report.Count("dns.record-refused")
			return true
		}
		h.Ttl = min(h.Ttl, ttl)
		return false
	})
}

// HandleResolve answers peerapi.OpResolve, for names in this site's zone and the reverse names of its grants.
func (s *Service) HandleResolve(ctx context.Context, _ trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	s.mu.Lock()
	server := s.settings.Server
	s.mu.Unlock()
	self, query := s.self(), new(dns.Msg)
	if err := query.Unpack(req.Object); err != nil || len(query.Question) != 1 || !isSupported(query.Question[0]) || !server.IsValid() {
		s.cfg.Report.Count("api.refused")
		return errNotOurs
	}
	q := query.Question[0]
	name := q.Name
	if addr, ok := parseReverse(name); ok && holds(self, addr) {
		name = reverseName(s.cfg.Map.ToLAN(addr))
	} else if !dns.IsSubDomain(s.origin(self), name) {
		s.cfg.Report.Count("api.refused")
		return errNotOurs
	}
	reply, err := s.exchange(ctx, server.String(), new(dns.Msg).SetQuestion(name, q.Qtype).SetEdns0(udpSize, false))
	if err != nil {
		s.cfg.Report.Count("dns.server-failed")
		s.cfg.Report.Log.Debug("the site's DNS server does not answer", "endpoint", server, "err", err)
		return errors.New("its DNS server does not answer")
	}
	translate(reply.Answer, s.cfg.Map.ToMesh, name, q.Name)
	resp.Object, err = (&dns.Msg{MsgHdr: dns.MsgHdr{Rcode: reply.Rcode}, Compress: true, Answer: s.inBailiwick(self, q, reply.Answer)}).Pack()
	return err
}

// exchange queries a server over UDP, and over TCP if the reply is truncated.
func (s *Service) exchange(ctx context.Context, server string, query *dns.Msg) (*dns.Msg, error) {
	select {
	case s.exchanges <- struct{}{}:
		defer func() { <-s.exchanges }()
	default:
		return nil, errors.New("too many queries are pending")
	}
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	reply, _, err := new(dns.Client).ExchangeContext(ctx, query, server)
	if err == nil && reply.Truncated {
		reply, _, err = (&dns.Client{Net: "tcp"}).ExchangeContext(ctx, query, server)
	}
	if err == nil && !isFinal(reply.Rcode) {
		err = errors.New(dns.RcodeToString[reply.Rcode])
	}
	return reply, err
}
