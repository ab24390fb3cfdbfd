package leaves

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

const (
	// maxTargets bounds the members with which one name or address opens sessions.
	maxTargets = 4
	// firstReplicas is how many replicas the first lookup of a name returns. The first dial takes the replica that
	// answers first, so the nearest replica gets up to firstReplicas times its share.
	firstReplicas = 2
	// lookupPause is the least time between two lookups of one host.
	lookupPause = 500 * time.Millisecond
	// A name with fewer than maxReplicas replicas that are up is looked up again after resampleAfter, while it is in use.
	maxReplicas   = 16
	resampleAfter = 5 * time.Second
	// askedGateways is how many gateways a lookup asks in turn. The first may have just started, or have failed.
	askedGateways = 2
)

// Unrouted carries the destinations of packets for which the device has no peer.
type Unrouted chan netip.Addr

// NewUnrouted returns an Unrouted for Config.
func NewUnrouted() Unrouted { return make(Unrouted, maxCalls) }

// Report does not block. It drops the destination if too many wait, and the next packet reports it again.
func (u Unrouted) Report(to netip.Addr) {
	select {
	case u <- to:
	default:
	}
}

// target is what a lookup asks for: the members for a host, except those with one of some addresses.
type target struct {
	host   string
	except []netip.Addr
}

// lookup is the latest request for a target.
type lookup struct {
	began time.Time
	done  chan struct{}
}

// Find opens the sessions that packets to a host need. host is an address, a gateway ID, the name of a member or site, or a
// DNS name of the mesh or of a granted domain, in lower case. When Find returns, the registry has the members; their paths may take longer.
// If host is a site of replicas, those with an address in tried do not count.
func (s *Service) Find(ctx context.Context, host string, tried ...netip.Addr) {
	if !s.meshHasLeaves() {
		return
	}
	if own := s.cfg.Publisher.Own(); s.hostMatcher(host)(own) && !(s.leaf && own.Chain.Certificate.Site == host) {
		return
	}
	if s.leaf && time.Since(s.started) < 2*attachTimeout {
		s.await(ctx, 2*attachTimeout-time.Since(s.started), func() bool { return !s.cutOff() })
	}
	known := s.preferOwn(s.cfg.Registry.Find(s.hostMatcher(host)), s.cfg.Self.Chain().Delegation)
	_, err := netip.ParseAddr(host)
	settled, opened := false, 0
	var up, silent []*record.Record // the replicas that this member probes
	for _, r := range known {
		// A leaf of this organisation may have the name that is known only from another.
		final := err == nil || s.cfg.Registry.SameOrganisation(r)
		onlyServer := len(known) == 1 && !r.Chain.Certificate.Ephemeral
		switch state := s.Reachability(r.ID); {
		case !IsReplica(r, host) || onlyServer:
			if !r.Leaf() && s.leaf && opened < maxTargets && s.open(r.ID, (*session).use) == nil {
				opened++
				s.needSite(r)
			}
			settled = settled || final && (!r.Leaf() || state == Up)
		case state == Unknown || slices.ContainsFunc(tried, r.HasAddress):
		case state == Up:
			up = append(up, r)
			settled = settled || final
		default:
			silent = append(silent, r)
		}
	}
	// A site that a leaf does not know yet may have a longer domain.
	if settled && !(s.leaf && slices.ContainsFunc(known, func(r *record.Record) bool { return hasDomainOf(r, host) })) {
		if len(up) > 0 && len(up) < maxReplicas {
			s.resample(target{host, overlayAddrs(append(up, silent...))})
		}
		return
	}
	t := target{host, tried}
	if len(silent) >= firstReplicas { // an answer might have no other replica
		t.except = slices.Concat(tried, overlayAddrs(silent))
	}
	for _, r := range silent {
		s.update(r.ID, (*session).use) // maintain calls the replica again
	}
	key := fmt.Sprint(host, slices.SortedFunc(slices.Values(tried), netip.Addr.Compare))
	s.mu.Lock()
	maps.DeleteFunc(s.lookups, func(_ string, l *lookup) bool { return time.Since(l.began) >= lookupPause })
	l, running := s.lookups[key]
	if !running {
		l = &lookup{time.Now(), make(chan struct{})}
		s.lookups[key] = l
		s.noteSampleLocked(host)
	}
	s.mu.Unlock()
	if !running {
		s.connect(ctx, t, (*session).dial, len(known) == 0)
		close(l.done)
	}
	select {
	case <-l.done:
	case <-ctx.Done():
	}
}

// resample has further replicas of a site looked up in the background, so that later dials spread over new ones too.
func (s *Service) resample(t target) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.sampled[t.host]) < resampleAfter {
		return
	}
	select {
	case s.resamples <- t:
		s.noteSampleLocked(t.host)
	default: // the next dial repeats it
	}
}

func (s *Service) noteSampleLocked(host string) {
	maps.DeleteFunc(s.sampled, func(_ string, at time.Time) bool { return time.Since(at) >= resampleAfter })
	s.sampled[host] = time.Now()
}

func overlayAddrs(members []*record.Record) (addrs []netip.Addr) {
	for _, r := range members {
		addrs = append(addrs, r.Overlay)
	}
	return addrs
}

// meshHasLeaves reports whether a lookup can have a result.
func (s *Service) meshHasLeaves() bool {
	return s.leaf || s.cfg.Registry.Directory().Len() > 0 || len(s.cfg.Registry.Find(hasLeaves)) > 0
}

func hasLeaves(r *record.Record) bool { return r.Capabilities&record.HasLeaves != 0 }

// connect has the members for a host called, and opens sessions with them. A gateway that has the directory asks
// other gateways only with doubt.
func (s *Service) connect(ctx context.Context, t target, why func(*session, time.Time), doubt bool) {
	var found []*record.Record
	if s.serves {
		found, _ = s.callMembers(s.cfg.Publisher.Own(), t)
	}
	if len(found) == 0 && (doubt || !s.serves) {
		found = s.ask(ctx, t)
	}
	for _, r := range found {
		if s.open(r.ID, why) == nil {
			s.cfg.Prober.ProbeAll(r.ID)
		}
	}
}

// ask sends peerapi.OpConnect, and returns the verified members of the first answer that has any for the host.
func (s *Service) ask(ctx context.Context, t target) (found []*record.Record) {
	servers := s.Homes()
	for _, r := range peers.Sample(s.cfg.Registry.Find(func(r *record.Record) bool { return s.isServer(r) && (s.leaf || hasLeaves(r)) }), MaxSessions) {
		if !slices.Contains(servers, r.ID) && s.cfg.Peers.Alive(r.ID) {
			servers = append(servers, r.ID)
		}
	}
	matches, answered := s.matcher(t), false
	defer func() { s.lookupFailed.Store(!answered && ctx.Err() == nil) }()
	for _, id := range servers[:min(len(servers), askedGateways)] {
		asking, cancel := context.WithTimeout(ctx, 2*peerapi.Timeout)
		resp, err := s.cfg.API.Ask(asking, id, peerapi.Request{Op: peerapi.OpConnect, Host: t.host, Hosts: t.except})
		answered = answered || err == nil
		if cancel(); err != nil && ctx.Err() == nil {
			s.cfg.Report.Count("leaf.lookup-failed")
			s.cfg.Prober.ProbeCurrent(id)
		}
		if found = slices.DeleteFunc(s.offer(resp.Records, maxTargets), func(r *record.Record) bool { return !matches(r) }); len(found) > 0 {
			break
		}
	}
	return found
}

// offer gives up to n records to the registry, and returns the members that it has accepted.
func (s *Service) offer(raws [][]byte, n int) (accepted []*record.Record) {
	for _, raw := range raws[:min(len(raws), n)] {
		if r, err := s.cfg.Registry.Offer(raw, peers.FromLookup); err == nil { // the registry counts a bad one
			accepted = append(accepted, r)
		}
	}
	return accepted
}

// isServer reports whether a gateway answers the requests of this member.
func (s *Service) isServer(r *record.Record) bool {
	return r.Serves() && s.cfg.Registry.SameOrganisation(r)
}

// matcher returns the test for the members that a target may mean.
func (s *Service) matcher(t target) func(*record.Record) bool {
	matches := s.hostMatcher(t.host)
	return func(r *record.Record) bool { return matches(r) && !slices.ContainsFunc(t.except, r.HasAddress) }
}

func (s *Service) hostMatcher(host string) func(*record.Record) bool {
	if addr, err := netip.ParseAddr(host); err == nil {
		return func(r *record.Record) bool { return r.HasAddress(addr.Unmap()) }
	}
	id, _ := trust.ParseGatewayID(host)
	inZone, isDNS := strings.CutSuffix("."+host, "."+s.cfg.Self.Root.Genesis.Name+".internal")
	return func(r *record.Record) bool {
		c := r.Chain.Certificate
		return r.ID == id || c.Gateway == host || c.Site == host || !c.Leaf && (isDNS && strings.HasSuffix(inZone, "."+c.Site) || hasDomainOf(r, host))
	}
}

func hasDomainOf(r *record.Record, name string) bool {
	return slices.ContainsFunc(r.Chain.Certificate.Domains, func(domain string) bool { return trust.InDomain(name, domain) })
}

// preferOwn returns the valid members of a list, and only those of one organisation if it has any.
func (s *Service) preferOwn(list []*record.Record, own *trust.Delegation) []*record.Record {
	list = slices.DeleteFunc(list, func(r *record.Record) bool { return !s.valid(r) })
	foreign := func(r *record.Record) bool { return !r.Chain.Delegation.Kin(own) }
	if slices.ContainsFunc(list, func(r *record.Record) bool { return !foreign(r) }) {
		return slices.DeleteFunc(list, foreign)
	}
	return list
}
