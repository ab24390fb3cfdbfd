package failover

import (
	"context"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// fileHandedOver tells the next start that the shutdown was graceful, so that peers do not hold this gateway down.
// handOver writes the file, and Run deletes the file holdDown after the start.
const fileHandedOver = "handed-over"

// Run hands the prefixes over when ctx ends, before the device and the port are closed.
func (s *Site) Run(ctx context.Context) error {
	defer s.handOver()
	if !loop.Sleep(ctx, holdDown) {
		return nil
	}
	// If this run ends in a crash, the next start must not find the marker of the previous shutdown.
	if err := s.cfg.Self.Store.Delete(fileHandedOver); err != nil {
		s.cfg.Report.Log.Debug("marker of the last shutdown not removed", "err", err)
	}
	<-ctx.Done()
	return nil
}

// handOver announces the worst priority for each prefix that has a live standby. Peers then move their routes before
// this gateway stops, and do not hold it down as after a crash. The prefixes are not withdrawn: if both gateways of a
// pair stopped together, no route would be left, and packets would follow the default route, unencrypted.
func (s *Site) handOver() {
	candidates := s.candidates()
	log := s.cfg.Report.Log
	hasStandby := func(p netip.Prefix) bool { return len(candidates[p]) > 0 }
	handed := s.cfg.Publisher.SetPriority(hasStandby, router.LastResort)
	if len(handed) == 0 {
		return
	}
	s.cfg.Host.WithdrawOwnAddresses() // Drop the host routes for this gateway's own addresses. The standby routes to them.
	log.Info("other gateways of this site take over", "routes", handed)
	if err := s.cfg.Publisher.Publish(); err != nil {
		log.Warn("shutdown not announced", "err", err)
		return
	}
	if err := s.cfg.Self.Store.Save(fileHandedOver, nil); err != nil {
		log.Debug("shutdown marker not written", "err", err) // the next start counts as one after a crash
	}
	s.Notify(s.cfg.Publisher.Own().Raw, noticePause)
}
