package router

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// firewall maintains the mesh's nftables table and warns of foreign rules that block the mesh. Other programs may change or
// flush the ruleset at any time, so run watches the ruleset and restores the table.
//
// A gateway does not start without its rules. A later failure causes warnings, and the last rules stay in force.
type firewall struct {
	link   string
	report *telemetry.Reporter
	table  *fw.Firewall

	repair, diagnose loop.Trigger // repair makes run restore the table; diagnose makes run repeat the checks of the host
	changed          func()       // called when the result of unenforced changes between nil and an error

	denies   atomic.Bool                 // the ACL has a deny rule
	failure  atomic.Pointer[error]       // why the rules are not in the kernel; nil if they are
	diverted atomic.Bool                 // policy routing leads packets past the overlay
	blocked  atomic.Bool                 // a foreign chain certainly drops all new forwarded connections of one direction
	warnMu   sync.Mutex                  // held by warnUnannounced, so that an older result is never reported last
	networks []fw.Network                // the directly connected networks of the last apply; guarded by warnMu
	shared   atomic.Pointer[[]fw.Subnet] // fw.Egress.Shared of the last apply; nil before the first
	last     *fw.Desired                 // the rules of the last apply; used by the goroutine of Host.Apply only
}

const (
	// rulesPause is the minimum interval between two checks of the ruleset.
	rulesPause = 100 * time.Millisecond
	// rulesRetry is the pause after a failure.
	rulesRetry = 5 * time.Second
	// rulesShare bounds the CPU time for large rulesets: the pause is this many times the duration of the last check.
	rulesShare = 20
)

// openFirewall opens the nftables table. The last run's rule for uplinks stays until apply replaces the table.
// With cfg.Adopt, the whole table of the last run stays until then.
func openFirewall(cfg Config) (_ *firewall, err error) {
	f := &firewall{link: cfg.Interface, report: cfg.Report, repair: loop.NewTrigger(), diagnose: loop.NewTrigger()}
	f.changed = cfg.Listener.AnnouncementChanged
	if err := fw.RemoveTraces(f.link); err != nil {
		f.report.Log.Debug("cannot remove the traces of the last run", "err", err)
	}
	f.table, err = fw.Open(fw.Config{
		Link: f.link, Keep: cfg.Adopt, Port: cfg.Port.LocalPort(), Files: cfg.Files, LogDrops: true, Logger: f.report.Log,
	})
	return f, err
}

// CheckFirewall returns an error if this host cannot run a gateway with a TUN device, because it lacks nftables.
func CheckFirewall(link string) error {
	if err := fw.Supported(link); err != nil {
		return inputerr.NFTables.Errorf("device tun: %w", err)
	}
	return nil
}

// apply installs the table. run keeps it intact.
func (f *firewall) apply(want fw.Desired) {
	f.last = &want
	f.shared.Store(&want.Egress.Shared)
	f.warnMu.Lock()
	f.networks = want.Networks
	f.warnMu.Unlock()
	f.denies.Store(want.Policy.Denies())
	f.warn(f.table.Apply(want))
}

// lacksAttached reports whether the table has no rules for one of the interfaces.
func (f *firewall) lacksAttached(list []fw.Attached) bool {
	return slices.ContainsFunc(list, func(a fw.Attached) bool { return f.last == nil || !slices.Contains(f.last.Attached, a) })
}

// applyKeepingAttached is apply for the time before the attached interfaces are reconfigured. An interface that want lacks
// still forwards during that time, so it keeps its rules.
func (f *firewall) applyKeepingAttached(want fw.Desired) {
	for _, a := range cmp.Or(f.last, new(fw.Desired)).Attached {
		if !slices.ContainsFunc(want.Attached, func(b fw.Attached) bool { return a.Link == b.Link }) {
			want.Attached = append(want.Attached, a)
		}
	}
	f.apply(want)
}

// redirectDNS implements Host.RedirectDNS. A failure to install the new rules is no error here, because run retries.
func (f *firewall) redirectDNS(listeners []netip.AddrPort) error {
	err := f.table.RedirectDNS(listeners)
	if err == nil && f.table.Repair() != nil {
		f.repair.Fire() // run warns and retries
	}
	return err
}

// warnUnannounced updates the counter and the warnings for the packets that the table keeps out of the mesh because their
// source is not announced.
func (f *firewall) warnUnannounced() {
	f.warnMu.Lock()
	defer f.warnMu.Unlock()
	if n := f.table.TakeRejected(); n > 0 {
		f.report.Add("firewall.source-rejected", n)
	}
	blocked := blockedWarnings(f.table.Blocked(), f.link)
	dropped := droppedWarnings(f.table.Dropped(), f.networks, f.link)
	f.report.Set(check.UnannouncedSource, append(blocked, dropped...)...)
}

// unenforced says why the ACL has no effect on some packets, or returns nil.
func (f *firewall) unenforced() error {
	if err := f.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// warnUnenforced updates the warnings about an ACL without effect, and stores the result of unenforced. err is the reason why
// the rules are not in the kernel, or nil.
func (f *firewall) warnUnenforced(err error) {
	if f.denies.Load() {
		f.report.WarnIf(check.FirewallPolicy, "the policy of this organisation is NOT enforced here", err)
	} else {
		f.report.Set(check.FirewallPolicy)
	}
	var failure *error
	if err != nil {
		failure = &err
	}
	before := f.failure.Swap(failure)
	if (before == nil) != (failure == nil) {
		f.changed()
	}
}

// warn takes the result of installing or repairing the main table, and updates the warnings about both tables.
// It returns the pause until a retry, or 0 if no retry is needed.
func (f *firewall) warn(err error) time.Duration {
	f.warnUnannounced()
	unprotected := f.table.Unprotected()
	var unenforced error
	if err != nil && unprotected != nil { // either table is enough for the ACL
		unenforced = errors.Join(err, unprotected)
	}
	f.warnUnenforced(unenforced)
	f.report.Scope("flush").WarnIf(check.Firewall, "a flush of the ruleset would suspend the rules of this gateway", unprotected)
	f.report.WarnIf(check.Firewall, "tcp segments are not clamped, so hosts with broken path mtu discovery may stall, "+
		"and addresses are not translated", err)
	if contested, ok := errors.AsType[*fw.ContestedError](err); ok {
		return contested.Wait
	}
	if err == nil && unprotected == nil {
		return 0
	}
	return rulesRetry
}

// run repairs the table and calls check after each change of the host or of the ruleset, until ctx ends.
func (f *firewall) run(ctx context.Context, check func()) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		err := f.table.Watch(ctx, func(own bool) {
			if !own {
				f.repair.Fire()
			}
			f.diagnose.Fire()
		})
		if ctx.Err() == nil {
			f.report.Log.Warn("cannot watch the firewall; changes are detected late", "err", err)
		}
	})
	wg.Go(func() { f.runChecks(ctx, check) })
	wg.Go(func() {
		if err := f.table.WatchDrops(ctx, f.warnUnannounced); err != nil && ctx.Err() == nil {
			f.report.Log.Warn("dropped sources are no longer reported", "err", err)
		}
	})
	for {
		retry := f.warn(f.table.Repair())
		if !waitForRules(ctx, f.repair, rulesPause, retry) {
			return
		}
	}
}

// runChecks calls check whenever diagnose fires, until ctx ends.
func (f *firewall) runChecks(ctx context.Context, check func()) {
	for {
		began := time.Now()
		check()
		select {
		case <-ctx.Done():
		case <-time.After(rulesShare*time.Since(began) - rulesPause): // waitForRules adds rulesPause
		}
		if !waitForRules(ctx, f.diagnose, rulesPause, 0) {
			return
		}
	}
}

// waitForRules waits until changed fires or the time retry has passed, but at least for pause. A retry of 0 means no time limit.
// The result is false if ctx ends.
func waitForRules(ctx context.Context, changed loop.Trigger, pause, retry time.Duration) bool {
	var again <-chan time.Time
	if retry > 0 {
		again = time.After(retry)
	}
	if !loop.Sleep(ctx, pause) {
		return false
	}
	select {
	case <-ctx.Done():
		return false
	case <-changed:
	case <-again:
	}
	return true
}

// close deletes the table. With keepEgress, the rules that keep the packets of the mesh off the uplinks stay for the next run.
func (f *firewall) close(keepEgress bool) error {
	if keepEgress {
		return f.table.CloseForRestart()
	}
	return f.table.Close()
}
