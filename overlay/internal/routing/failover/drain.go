package failover

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// fileDrained exists while the gateway is drained. A drain must outlast a restart, because maintenance includes restarts.
const fileDrained = "drained"

// parallelDeliveries is how many peers are sent the record at a time.
const parallelDeliveries = 32

// confirmWait is how long a drain waits at most for the peers before Active names the standby. A slow peer therefore
// cannot delay the failover of the LAN's virtual IP address for longer.
const confirmWait = 3 * time.Second

// ErrNoStandby is core.ErrNoStandby.
var ErrNoStandby = errors.New("no other gateway of this site can take over")

// LoadDrained reports whether the last run was drained.
func LoadDrained(self *state.Identity) (bool, error) {
	_, err := self.Store.Load(fileDrained)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return true, self.Tolerate(fileDrained, err)
}

// SetDrained implements core.Mesh.SetDrained. A drain moves the site's traffic to a standby, for maintenance.
// SetDrained refuses a drain if a prefix has no standby. Otherwise it announces the new priority, and delivers the new
// record to each live peer.
func (s *Site) SetDrained(ctx context.Context, drained bool) error {
	if drained {
		if prefixes := s.withoutStandby(); len(prefixes) > 0 {
			return fmt.Errorf("%w %v", ErrNoStandby, prefixes)
		}
		release := s.delayVRRPFailover()
		defer release()
	}
	if err := s.announceDrained(drained); err != nil {
		return err
	}
	return s.deliverRecord(ctx)
}

// delayVRRPFailover makes Active use the record from before the drain, until release is called or confirmWait has passed.
//
// VRRP moves the LAN's virtual IP address to the gateway that Active names. A peer drops the packets of the standby
// until the peer has the new record, so the address must not move before the peers have that record.
func (s *Site) delayVRRPFailover() (release func()) {
	before := s.cfg.Publisher.Own()
	stored := s.beforeDrain.CompareAndSwap(nil, before)
	if !stored {
		return func() {} // A concurrent drain already delays the failover, and will end the delay.
	}
	endDelay := func() { s.beforeDrain.CompareAndSwap(before, nil) }
	timer := time.AfterFunc(confirmWait, endDelay)
	return func() {
		timer.Stop()
		endDelay()
	}
}

// deliverRecord sends this gateway's newest record to all live peers. The error names the peers that have not confirmed.
func (s *Site) deliverRecord(ctx context.Context) error {
	var g errgroup.Group
	g.SetLimit(parallelDeliveries)
	live := s.livePeers()
	missed := make([]string, len(live))
	for i, id := range live {
		g.Go(func() error {
			if err := s.cfg.Listener.Deliver(ctx, id); err != nil {
				missed[i] = s.cfg.Registry.NameOf(id)
			}
			return nil
		})
	}
	_ = g.Wait() // no function returns an error
	missed = slices.DeleteFunc(missed, func(name string) bool { return name == "" })
	if len(missed) > 0 {
		return fmt.Errorf("it is announced, but %s may not know yet: %w", strings.Join(missed, ", "), peers.ErrNoPath)
	}
	return nil
}

// announceDrained saves the state for the next start, and publishes a record with the resulting priorities.
func (s *Site) announceDrained(drained bool) (err error) {
	s.draining.Lock()
	defer s.draining.Unlock()
	if drained {
		err = s.cfg.Self.Store.Save(fileDrained, nil)
	} else {
		err = s.cfg.Self.Store.Delete(fileDrained)
	}
	if err != nil {
		return err
	}
	s.markDrained(drained)
	s.cfg.Publisher.RoutesChanged() // This makes the publisher retry if PublishIfChanged fails.
	return s.cfg.Publisher.PublishIfChanged()
}

// markDrained sets the priority of the LANs, and adds or clears the finding that reminds the operator of the drain.
func (s *Site) markDrained(drained bool) {
	s.cfg.LANs.SetDrained(drained)
	if !drained {
		s.cfg.Report.Set(check.Drained)
		return
	}
	s.cfg.Report.Set(check.Drained, finding.Finding{
		Cause:   "this gateway is drained: the other gateways of its site are preferred",
		Command: "meshd drain --undo",
	})
}

// withoutStandby returns the prefixes that forbid a drain, because no standby would take them over.
//
// The prefix of an attached peer normally needs no standby. Many such peers have one tunnel at a time, and connect to
// the standby only after the drain has moved the virtual IP address. The exception is a gateway that announces nothing
// but such prefixes, none of them with a standby: the drain would move nothing, so these prefixes are returned.
func (s *Site) withoutStandby() []netip.Prefix {
	candidates := s.candidates()
	var ofSite, ofAttachedPeers []netip.Prefix // the prefixes without a standby
	for prefix, others := range candidates {
		if slices.ContainsFunc(others, candidate.outranksDrained) {
			continue
		}
		if s.isAttached(prefix) {
			ofAttachedPeers = append(ofAttachedPeers, prefix)
		} else {
			ofSite = append(ofSite, prefix)
		}
	}
	drainMovesNothing := len(ofAttachedPeers) == len(candidates)
	if drainMovesNothing {
		return cidr.Sorted(ofAttachedPeers)
	}
	return cidr.Sorted(ofSite)
}

// outranksDrained reports whether the candidate has a better priority than a drained gateway.
func (c candidate) outranksDrained() bool { return c.priority < router.DrainedPriority }

// isAttached reports whether a prefix belongs to an attached peer of this gateway.
func (s *Site) isAttached(p netip.Prefix) bool {
	return s.cfg.Model != nil && slices.Contains(s.cfg.Model().Self.Connected(), p)
}
