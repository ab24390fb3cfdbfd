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

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// fileDrained exists while the gateway is drained, because maintenance includes restarts.
const fileDrained = "drained"

// parallelDeliveries is how many peers are sent the record at a time.
const parallelDeliveries = 32

// confirmWait bounds how long a slow peer delays the failover of the LAN's virtual IP address in a drain.
const confirmWait = 3 * time.Second

// ErrNoStandby is overlay.ErrNoStandby.
var ErrNoStandby = errors.New("no other gateway of this site can take over")

// LoadDrained reports whether the last run was drained.
func LoadDrained(self *state.Identity) (bool, error) {
	_, err := self.Store.Load(fileDrained)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return true, self.Tolerate(fileDrained, err)
}

// SetDrained implements overlay.Mesh.SetDrained.
func (s *Site) SetDrained(ctx context.Context, drained bool) error {
	if alone := s.withoutStandby(); drained && len(alone) > 0 {
		return fmt.Errorf("%w %v", ErrNoStandby, alone)
	}
	if before := s.cfg.Publisher.Own(); drained && s.beforeDrain.CompareAndSwap(nil, before) {
		// VRRP follows Active, and a peer drops the packets of the standby until it has the new record.
		release := func() { s.beforeDrain.CompareAndSwap(before, nil) }
		defer release()
		defer time.AfterFunc(confirmWait, release).Stop()
	}
	if err := s.announceDrained(drained); err != nil {
		return err
	}
	var g errgroup.Group
	g.SetLimit(parallelDeliveries)
	live := s.livePeers()
	missed := make([]string, len(live))
	for i, id := range live {
		g.Go(func() error {
			if s.cfg.Listener.Deliver(ctx, id) != nil {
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
	s.cfg.Publisher.RoutesChanged() // the publisher retries if the next line fails
	return s.cfg.Publisher.PublishIfChanged()
}

func (s *Site) markDrained(drained bool) {
	s.cfg.LANs.SetDrained(drained)
	if !drained {
		s.cfg.Report.Set("drained")
		return
	}
	s.cfg.Report.Set("drained", finding.Finding{
		Cause:   "this gateway is drained: the other gateways of its site are preferred",
		Command: "meshd drain --undo",
	})
}

// withoutStandby returns the announced prefixes that would stay with this gateway if it were drained. Attached peers do
// not count: many have one tunnel at a time, and connect to the standby only after the drain has moved the virtual IP address.
func (s *Site) withoutStandby() (out []netip.Prefix) {
	candidates := s.candidates()
	var attached []netip.Prefix
	for prefix, others := range candidates {
		switch {
		case len(others) > 0 && others[0].priority < router.DrainedPriority:
		case s.isAttached(prefix):
			attached = append(attached, prefix)
		default:
			out = append(out, prefix)
		}
	}
	if len(attached) == len(candidates) { // the drain would move nothing
		out = attached
	}
	return cidr.Sorted(out)
}

// isAttached reports whether a prefix belongs to an attached peer of this gateway.
func (s *Site) isAttached(p netip.Prefix) bool {
	return s.cfg.Model != nil && slices.Contains(s.cfg.Model().Self.Connected(), p)
}
