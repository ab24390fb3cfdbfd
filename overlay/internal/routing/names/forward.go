package names

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

const (
	// maxAttempts is how many gateways or servers are tried for one query.
	maxAttempts = 3
	// maxPending bounds the queries that wait for one gateway or server.
	maxPending = 1024
	// maxPendingRequests bounds them for a gateway that needs a stream for each query. The other half of the streams of
	// its connection stays free.
	maxPendingRequests = 4
)

var errFailed = errors.New("the site has no answer")

// forwarder is a gateway or a DNS server to which this gateway sends queries. Comparable.
type forwarder struct {
	gateway     trust.GatewayID
	streamsEach bool // the gateway lacks record.PipelinesDNS
	server      netip.AddrPort
}

type forwarderState struct {
	slots  chan struct{} // a token for each pending query
	failed atomic.Bool   // the last query got no answer
}

func (s *Service) stateOf(f forwarder) *forwarderState {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.forwarders[f] == nil {
		most := maxPending
		if f.streamsEach {
			most = maxPendingRequests
		}
		s.forwarders[f] = &forwarderState{slots: make(chan struct{}, most)}
	}
	return s.forwarders[f]
}

// forward returns the first final answer, or else counts a failure. Forwarders that failed last time come last, and
// each gets an equal share of the time that remains. ctx has a deadline.
func (s *Service) forward(ctx context.Context, counter string, list []forwarder, ask func(context.Context, forwarder) (answer, error)) answer {
	var working, failed []forwarder
	for _, f := range list {
		if s.stateOf(f).failed.Load() {
			failed = append(failed, f)
		} else {
			working = append(working, f)
		}
	}
	list = append(working, failed...)[:min(len(list), maxAttempts)]
	deadline, _ := ctx.Deadline()
	for i, f := range list {
		if a := s.attempt(ctx, time.Until(deadline)/time.Duration(len(list)-i), f, ask); isFinal(a.rcode) {
			return a
		}
	}
	s.cfg.Report.Count(counter)
	return serverFailure
}

func (s *Service) attempt(ctx context.Context, timeout time.Duration, f forwarder, ask func(context.Context, forwarder) (answer, error)) answer {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	state := s.stateOf(f)
	select {
	case state.slots <- struct{}{}:
		defer func() { <-state.slots }()
	case <-ctx.Done():
		return serverFailure
	}
	a, err := ask(ctx, f)
	if err == nil {
		state.failed.Store(false)
		return a
	}
	if !errors.Is(ctx.Err(), context.Canceled) && !state.failed.Swap(true) && f.server.IsValid() {
		s.recheck.Fire()
	}
	return serverFailure
}

// askSite has a question answered through one of the gateways of a site: by the DNS server of the site, or for other
// names by the upstream servers of the gateway.
func (s *Service) askSite(ctx context.Context, q question, at authority, gateways []*record.Record) answer {
	key, records := cacheKey{question: q, zone: at.zone}, make(map[trust.GatewayID]*record.Record)
	var alive []forwarder
	for _, g := range gateways {
		key.from, records[g.ID] = site.Of(g.Chain), g
		if s.isSelf(g) {
			alive = slices.Insert(alive, 0, forwarder{gateway: g.ID})
		} else if s.cfg.Peers.Alive(g.ID) {
			alive = append(alive, forwarder{gateway: g.ID, streamsEach: g.Capabilities&record.PipelinesDNS == 0})
		}
	}
	return s.cache.get(ctx, key, func() answer {
		denied := false
		result := s.forward(ctx, "dns.peer-failed", alive, func(ctx context.Context, f forwarder) (answer, error) {
			a, err := s.askGateway(ctx, f, q.query(at.kind == otherZone))
			if err != nil || !isFinal(a.rcode) {
				denied = denied || at.kind == otherZone && a.rcode == dns.RcodeRefused
				return a, cmp.Or(err, errFailed)
			}
			if g := records[f.gateway]; at.kind == siteZone || at.kind == reverseZone {
				a = s.inBailiwick(g, q, a, func(name string) bool { return s.domains().belongsTo(g, name) })
			}
			if len(a.records) == 0 && !a.hasSOA() && at.kind != otherZone {
				a.authority = append(a.authority, soa(s.apexOf(at))) // for the cache
			}
			return a, nil
		})
		if denied && !isFinal(result.rcode) {
			return refused
		}
		return result
	})
}

func (s *Service) askGateway(ctx context.Context, f forwarder, query *dns.Msg) (answer, error) {
	if f.gateway == s.cfg.Self.ID {
		return s.answerGateway(ctx, f.gateway, query)
	}
	packed, err := query.Pack()
	if err != nil {
		return answer{}, err
	}
	var resp peerapi.Response
	if f.streamsEach {
		resp, err = s.cfg.API.Ask(ctx, f.gateway, peerapi.Request{Op: peerapi.OpResolve, Object: packed})
	} else {
		resp.Object, err = s.askPipelined(ctx, f.gateway, packed)
	}
	if err != nil {
		return answer{}, err
	}
	return unpackAnswer(resp.Object)
}
