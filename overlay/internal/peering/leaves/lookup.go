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

// A member is no peer of a leaf until one of them has traffic for the other. When the program dials a host, or sends a
// packet for which WireGuard has no peer, OpenSessionsFor finds the members behind the host:
//
//  1. If a member in the registry can serve the host, no lookup is needed (useKnown).
//  2. Otherwise a gateway that serves leaves searches its directory, calls the members that it finds, and returns their
//     records (connect).
//  3. This member opens sessions with those members, and probes them.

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

// Report queues a destination for a lookup, and does not block. If the queue is full, Report drops the destination,
// and the next packet reports the destination again.
func (u Unrouted) Report(to netip.Addr) {
	select {
	case u <- to:
	default:
	}
}

// target is what a lookup asks for: the members that host means, without the members that have an address in except.
type target struct {
	host   string
	except []netip.Addr
}

// lookup is the latest request for a target. Calls of OpenSessionsFor within lookupPause share one lookup.
type lookup struct {
	began time.Time
	done  chan struct{} // closed when the lookup has ended
}

// OpenSessionsFor opens the sessions that packets to a host need. host is in lower case, and is an address, a gateway ID,
// the name of a member or site, a DNS name of the mesh, or a DNS name in a domain that a certificate grants. If host is a
// site of replicas, OpenSessionsFor leaves out the replicas that have an address in tried.
//
// OpenSessionsFor waits for a lookup only if the known members may not suffice. When the function returns, the registry has
// the members that were found; their paths may take longer.
func (s *Service) OpenSessionsFor(ctx context.Context, host string, tried ...netip.Addr) {
	if !s.meshHasLeaves() {
		return
	}
	own := s.cfg.Publisher.Own()
	if s.hostMatcher(host)(own) {
		// The host is this member. Only the site of a leaf needs a lookup even so, because the site may have other leaves.
		isOwnLeafSite := s.leaf && own.Chain.Certificate.Site == host
		if !isOwnLeafSite {
			return
		}
	}
	if s.leaf && time.Since(s.started) < 2*attachTimeout { // A leaf that has just started waits for its first home gateway.
		s.await(ctx, 2*attachTimeout-time.Since(s.started), func() bool { return !s.cutOff() })
	}
	known := s.preferOwn(s.cfg.Registry.Find(s.hostMatcher(host)), s.cfg.Self.Chain().Delegation)
	up, silent, sufficient := s.useKnown(known, host, tried)
	// If a granted domain matches the host, a site that this leaf does not know yet may have a longer matching domain.
	mayMissDomain := s.leaf && slices.ContainsFunc(known, func(r *record.Record) bool { return hasDomainOf(r, host) })
	if sufficient && !mayMissDomain {
		// The dial can go ahead. A background lookup asks for further replicas, and leaves out the replicas that are known.
		if len(up) > 0 && len(up) < maxReplicas {
			s.resample(target{host, overlayAddrs(append(up, silent...))})
		}
		return
	}
	t := target{host, tried}
	if len(silent) >= firstReplicas { // The answer might otherwise consist of the silent replicas alone.
		t.except = slices.Concat(tried, overlayAddrs(silent))
	}
	for _, r := range silent {
		s.update(r.ID, (*session).markUsed) // The use makes maintain call the replica again.
	}
	askOthers := len(known) == 0
	s.lookUpOnce(ctx, t, tried, askOthers)
}

// useKnown decides whether the members that the registry already has for a host make a lookup unnecessary. If this member
// is a leaf, useKnown also opens sessions with the gateways among those members.
//
// sufficient reports that a known member can serve the host. up and silent list the replicas that this member probes and
// that the caller has not tried: the replicas in up answer, and the replicas in silent do not.
func (s *Service) useKnown(known []*record.Record, host string, tried []netip.Addr) (up, silent []*record.Record, sufficient bool) {
	_, err := netip.ParseAddr(host)
	isAddress := err == nil
	opened := 0
	for _, r := range known {
		// A name that is known only from another organisation may also be the name of a leaf of this organisation.
		unambiguous := isAddress || s.cfg.Registry.SameOrganisation(r)
		// A single permanent member is treated like any named member, even if it is a replica of its site.
		onlyServer := len(known) == 1 && !r.Chain.Certificate.Ephemeral
		switch state := s.Reachability(r.ID); {
		case !IsReplica(r, host) || onlyServer:
			leafToGateway := !r.Leaf() && s.leaf
			if leafToGateway && opened < maxTargets {
				if s.open(r.ID, (*session).markUsed) == nil {
					opened++
					s.needSite(r)
				}
			}
			usable := !r.Leaf() || state == Up // A leaf that does not answer must be called.
			if unambiguous && usable {
				sufficient = true
			}
		case state == Unknown || slices.ContainsFunc(tried, r.HasAddress):
			// The replica has no session, or the caller has tried the replica already.
		case state == Up:
			up = append(up, r)
			if unambiguous {
				sufficient = true
			}
		default:
			silent = append(silent, r)
		}
	}
	return up, silent, sufficient
}

// lookUpOnce runs connect for a target. If a lookup with the same host and tried addresses began within lookupPause,
// lookUpOnce only waits for the end of that lookup. askOthers is the argument of connect.
func (s *Service) lookUpOnce(ctx context.Context, t target, tried []netip.Addr, askOthers bool) {
	key := fmt.Sprint(t.host, slices.SortedFunc(slices.Values(tried), netip.Addr.Compare))
	s.mu.Lock()
	maps.DeleteFunc(s.lookups, func(_ string, l *lookup) bool { return time.Since(l.began) >= lookupPause })
	l, running := s.lookups[key]
	if !running {
		l = &lookup{time.Now(), make(chan struct{})}
		s.lookups[key] = l
		s.noteSampleLocked(t.host)
	}
	s.mu.Unlock()
	if !running {
		s.connect(ctx, t, (*session).markDialled, askOthers)
		close(l.done)
	}
	select {
	case <-l.done:
	case <-ctx.Done():
	}
}

// resample queues a background lookup for further replicas of a site, so that later dials spread over new replicas too.
// resample does nothing if the site was looked up within resampleAfter.
func (s *Service) resample(t target) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.sampled[t.host]) < resampleAfter {
		return
	}
	select {
	case s.resamples <- t:
		s.noteSampleLocked(t.host)
	default: // The queue is full, and the next dial calls resample again.
	}
}

// noteSampleLocked records that a host is looked up now, and forgets the lookups that are older than resampleAfter.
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

// meshHasLeaves reports whether this member knows that the mesh has leaves. Without leaves, no lookup can have a result.
func (s *Service) meshHasLeaves() bool {
	return s.leaf || s.cfg.Registry.Directory().Len() > 0 || len(s.cfg.Registry.Find(hasLeaves)) > 0
}

// hasLeaves reports whether a gateway announces that its directory is not empty.
func hasLeaves(r *record.Record) bool { return r.Capabilities&record.HasLeaves != 0 }

// connect finds and calls the members for a target, opens sessions with them, and applies mark to each session.
// A gateway that serves leaves searches its own directory, and asks other gateways only if askOthers is set and the
// search finds nothing. Every other member always asks a gateway.
func (s *Service) connect(ctx context.Context, t target, mark func(*session, time.Time), askOthers bool) {
	var found []*record.Record
	if s.serves {
		found, _ = s.callMembers(s.cfg.Publisher.Own(), t)
	}
	if len(found) == 0 && (askOthers || !s.serves) {
		found = s.ask(ctx, t)
	}
	for _, r := range found {
		if s.open(r.ID, mark) == nil {
			s.cfg.Prober.ProbeAll(r.ID)
		}
	}
}

// ask sends peerapi.OpConnect to up to askedGateways gateways in turn: the home gateways, and then random serving
// gateways that answer probes. ask returns the verified members of the first response that has any for the target.
func (s *Service) ask(ctx context.Context, t target) (found []*record.Record) {
	servers := s.Homes()
	worthAsking := func(r *record.Record) bool { return s.isServer(r) && (s.leaf || hasLeaves(r)) }
	for _, r := range peers.Sample(s.cfg.Registry.Find(worthAsking), MaxSessions) {
		if !slices.Contains(servers, r.ID) && s.cfg.Peers.Alive(r.ID) {
			servers = append(servers, r.ID)
		}
	}
	matches := s.matcher(t)
	answered := false
	defer func() { s.lookupFailed.Store(!answered && ctx.Err() == nil) }()
	for _, id := range servers[:min(len(servers), askedGateways)] {
		asking, cancel := context.WithTimeout(ctx, s.cfg.API.TimeoutFor(2*peerapi.Timeout, id))
		resp, err := s.cfg.API.Ask(asking, id, peerapi.Request{Op: peerapi.OpConnect, Host: t.host, Hosts: t.except})
		answered = answered || err == nil
		cancel()
		if err != nil && ctx.Err() == nil {
			s.cfg.Report.Count("leaf.lookup-failed")
			s.cfg.Prober.ProbeCurrent(id)
		}
		accepted := s.offer(resp.Records, maxTargets)
		found = slices.DeleteFunc(accepted, func(r *record.Record) bool { return !matches(r) })
		if len(found) > 0 {
			break
		}
	}
	return found
}

// offer gives up to n records to the registry, and returns the records that the registry has not refused.
func (s *Service) offer(raws [][]byte, n int) (accepted []*record.Record) {
	for _, raw := range raws[:min(len(raws), n)] {
		if r, err := s.cfg.Registry.Offer(raw, peers.FromLookup); err == nil { // The registry counts an invalid record.
			accepted = append(accepted, r)
		}
	}
	return accepted
}

// isServer reports whether a gateway answers the requests of this member: it serves leaves, and has the same organisation.
func (s *Service) isServer(r *record.Record) bool {
	return r.Serves() && s.cfg.Registry.SameOrganisation(r)
}

// matcher returns the test for the members that a target may mean.
func (s *Service) matcher(t target) func(*record.Record) bool {
	matches := s.hostMatcher(t.host)
	return func(r *record.Record) bool { return matches(r) && !slices.ContainsFunc(t.except, r.HasAddress) }
}

// hostMatcher returns the test for the members that a host may mean. OpenSessionsFor lists the forms of host. A DNS name
// never matches a leaf.
func (s *Service) hostMatcher(host string) func(*record.Record) bool {
	if addr, err := netip.ParseAddr(host); err == nil {
		return func(r *record.Record) bool { return r.HasAddress(addr.Unmap()) }
	}
	id, _ := trust.ParseGatewayID(host) // If host is no ID, id matches no member.
	// The names of a site end in SITE.MESH.internal. The leading dot lets SITE.MESH.internal itself match too.
	subdomain, inMeshZone := strings.CutSuffix("."+host, "."+s.cfg.Self.Root.Genesis.Name+".internal")
	return func(r *record.Record) bool {
		c := r.Chain.Certificate
		if r.ID == id || c.Gateway == host || c.Site == host {
			return true
		}
		if c.Leaf {
			return false
		}
		inSiteZone := inMeshZone && strings.HasSuffix(subdomain, "."+c.Site)
		return inSiteZone || hasDomainOf(r, host)
	}
}

// hasDomainOf reports whether a DNS name lies in a domain that the certificate of a member grants.
func hasDomainOf(r *record.Record, name string) bool {
	return slices.ContainsFunc(r.Chain.Certificate.Domains, func(domain string) bool { return trust.InDomain(name, domain) })
}

// preferOwn returns the other current members in a list. If any of them belongs to the organisation of own, preferOwn
// leaves out the other organisations. The function reuses the memory of list.
func (s *Service) preferOwn(list []*record.Record, own *trust.Delegation) []*record.Record {
	list = slices.DeleteFunc(list, func(r *record.Record) bool { return !s.isOtherMember(r) })
	isOwn := func(r *record.Record) bool { return r.Chain.Delegation.SameOrganisation(own) }
	if slices.ContainsFunc(list, isOwn) {
		return slices.DeleteFunc(list, func(r *record.Record) bool { return !isOwn(r) })
	}
	return list
}
