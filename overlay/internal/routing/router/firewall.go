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
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// firewall maintains the mesh's nftables table and warns of foreign rules that block the mesh. Other programs may change or
// flush the ruleset at any time, so run watches the ruleset and restores the table.
//
// A failure to install the table causes warnings, and does not stop the gateway. A missing kernel feature shows only with
// the first rule that needs it, and contention with another program is transient.
type firewall struct {
	link   string
	report *telemetry.Reporter
	table  *fw.Firewall // nil: nftables is left alone

	repair, diagnose loop.Trigger // repair makes run restore the table; diagnose makes run repeat the checks of the host
	changed          func()       // called when the result of unenforced changes between nil and an error

	denies   atomic.Bool           // the ACL has a deny rule
	failure  atomic.Pointer[error] // why the rules are not in the kernel; nil if they are
	diverted atomic.Bool           // policy routing leads packets past the overlay
	blocked  atomic.Bool           // a foreign chain certainly drops all new forwarded connections of one direction
	warnMu   sync.Mutex            // held by warnUnannounced, so that an older result is never reported last
	networks []fw.Network          // the directly connected networks of the last apply; guarded by warnMu
	last     *fw.Desired           // the rules of the last apply; used by the goroutine of Host.Apply only
}

const (
	// rulesPause is the minimum interval between two checks of the ruleset.
	rulesPause = 100 * time.Millisecond
	// rulesRetry is the pause after a failure.
	rulesRetry = 5 * time.Second
	// rulesShare bounds the CPU time for large rulesets: the pause is this many times the duration of the last check.
	rulesShare = 20
)

// openFirewall opens the nftables table, unless cfg.KeepHost forbids that or the kernel lacks nftables. The last run's rule
// for uplinks stays until apply replaces the table. With cfg.Adopt, the whole table of the last run stays until then.
func openFirewall(cfg Config) (*firewall, error) {
	f := &firewall{link: cfg.Interface, report: cfg.Report, repair: loop.NewTrigger(), diagnose: loop.NewTrigger()}
	f.changed = cfg.Listener.AnnouncementChanged
	if err := fw.RemoveTraces(f.link); err != nil {
		f.report.Log.Debug("cannot remove the traces of the last run", "err", err)
	}
	if cfg.KeepHost {
		return f, nil
	}
	table, err := fw.Open(fw.Config{
		Link: f.link, Keep: cfg.Adopt, Port: cfg.Port.LocalPort(), Files: cfg.Files, LogDrops: true, Logger: f.report.Log,
	})
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		f.warn(err)
	case err != nil:
		return nil, err
	default:
		f.table = table
	}
	return f, nil
}

// apply installs the table. run keeps it intact.
func (f *firewall) apply(want fw.Desired) {
	f.last = &want
	f.warnMu.Lock()
	f.networks = want.Networks
	f.warnMu.Unlock()
	f.denies.Store(want.Policy.Denies())
	if f.table != nil {
		f.warn(f.table.Apply(want))
	} else {
		f.warnUnenforced(errNoTable)
	}
	f.diagnose.Fire()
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
	if f.table == nil {
		return errNoRedirection
	}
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

var errNoTable = errors.New("it needs nftables, without keepHost")

// unenforced says why the ACL has no effect on some packets, or returns nil.
func (f *firewall) unenforced() error {
	if f.table == nil {
		return errNoTable
	}
	if err := f.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// offloading returns the foreign chain whose flowtable may bypass the ACL, or nil.
func (f *firewall) offloading() *fw.Offloading {
	if f.table == nil {
		return nil
	}
	return f.table.Offloading()
}

// warnUnenforced updates the warnings about an ACL without effect, and stores the result of unenforced. err is the reason why
// the rules are not in the kernel, or nil. A flowtable that bypasses the ACL counts as such a reason too.
func (f *firewall) warnUnenforced(err error) {
	if f.denies.Load() {
		f.report.WarnIf(check.FirewallPolicy, "the policy of this organisation is NOT enforced here", err)
	} else {
		f.report.Set(check.FirewallPolicy)
	}
	var offloaded []finding.Finding
	if o := f.offloading(); o != nil {
		offloaded = append(offloaded, finding.Finding{
			Cause: o.Cause() + "; offloaded packets bypass the ACL, so a deny rule does not stop them",
			Fix:   o.Fix(),
		})
		err = cmp.Or(err, errors.New(offloaded[0].Cause))
	}
	f.report.Set(check.FlowOffload, offloaded...)
	var failure *error
	if err != nil {
		failure = &err
	}
	before := f.failure.Swap(failure)
	if (before == nil) != (failure == nil) {
		f.changed()
	}
}

// warn takes the result of installing or repairing the table, and sets or clears three warnings: the ACL is not enforced,
// a flush of the ruleset would suspend the ACL, and the other rules of the table are missing.
// It returns the pause until a retry, or 0 if no retry is needed.
func (f *firewall) warn(err error) time.Duration {
	unenforced := err
	var unprotected error // why a flush of the ruleset by another process would suspend the ACL
	if f.table != nil {
		unprotected = f.table.Unprotected()
		f.warnUnannounced()
	}
	contested, isContested := errors.AsType[*fw.ContestedError](err)
	if isContested && unprotected == nil { // another process keeps changing the main table, but cannot suspend the ACL
		unenforced = nil
	}
	f.warnUnenforced(unenforced)
	f.report.WarnIf(check.FirewallFlush, "a firewall reload (nft flush ruleset) would let denied connections in; "+
		"stop meshd before one, or reload without a flush", unprotected)
	f.report.WarnIf(check.Firewall, "tcp segments are not clamped, so hosts with broken path mtu discovery may stall, "+
		"and other sites can reach networks that this gateway does not announce", err)
	retryMayProtect := unprotected != nil && !errors.Is(unprotected, errors.ErrUnsupported)
	if err == nil && !retryMayProtect {
		return 0
	}
	if isContested {
		return contested.Wait
	}
	return rulesRetry
}

// run repairs the table and calls check after each apply and whenever the ruleset changes, until ctx ends.
func (f *firewall) run(ctx context.Context, check func()) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		err := fw.Watch(ctx, func() {
			f.repair.Fire()
			f.diagnose.Fire()
		})
		if ctx.Err() == nil {
			f.report.Log.Warn("cannot watch the firewall; changes are detected late", "err", err)
		}
	})
	wg.Go(func() { f.runChecks(ctx, check) })
	if f.table == nil {
		return
	}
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

// generation counts how often the table was installed. It is 0 without a table.
func (f *firewall) generation() uint64 {
	if f.table == nil {
		return 0
	}
	return f.table.Generation()
}

// close deletes the table. With keepEgress, the rules that keep the packets of the mesh off the uplinks stay for the next run.
func (f *firewall) close(keepEgress bool) error {
	if f.table == nil {
		return nil
	}
	if keepEgress {
		return f.table.CloseForRestart()
	}
	return f.table.Close()
}

func (f *firewall) detach() error {
	if f.table == nil {
		return nil
	}
	return f.table.Detach()
}
