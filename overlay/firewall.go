package overlay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/policy"
)

// firewall sees to the packet filter of the host: our table, and the rules of
// others that stand in the way of the mesh. What fails here degrades the gateway
// and does not end it: what a kernel lacks shows with the first rule only, and
// what others hold up passes.
type firewall struct {
	link  string
	log   *slog.Logger
	warn  func(cause, text string)
	table *fw.Firewall // nil: left alone

	changed, foreign chan struct{} // wake those who look at our table, and at all others
	lans             atomic.Pointer[[]netip.Prefix]
	polices          atomic.Bool // a policy denies something
	last             *fw.Desired // of the control loop alone
}

// How long it takes until a change of the rules is looked at after the last
// one, and until what failed is tried again. A look at all rules can take long;
// then one part of the time is for looking, and the others are for waiting.
const (
	rulesPause = 100 * time.Millisecond
	rulesRetry = 5 * time.Second
	rulesShare = 20
)

// openFirewall removes what an earlier run left, or keeps it until it is replaced.
func openFirewall(b *board, cfg Config, keep bool) (*firewall, error) {
	f := &firewall{
		link: cfg.Interface, log: b.log, warn: b.warn,
		changed: make(chan struct{}, 1), foreign: make(chan struct{}, 1),
	}
	if cfg.KeepHost {
		return f, nil
	}
	table, err := fw.Open(fw.Config{Link: f.link, Keep: keep, Logger: f.log})
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		f.report(err)
	case err != nil:
		return nil, err
	default:
		f.table = table
	}
	return f, nil
}

// apply makes our table as wanted. watch keeps it so.
func (f *firewall) apply(want fw.Desired) {
	f.last = &want
	f.polices.Store(want.Policy.Denies())
	if f.table != nil {
		f.report(f.table.Apply(want))
	} else {
		f.unpoliced(errors.New("it needs nftables, without keepHost"))
	}
	f.lans.Store(&want.Prefixes)
	wake(f.foreign)
}

// police changes the policy alone.
func (f *firewall) police(filter policy.Filter) {
	if f.last != nil && filter.Denies() {
		want := *f.last
		want.Policy = filter
		f.apply(want)
	}
}

func (f *firewall) unpoliced(why error) {
	text := ""
	if why != nil && f.polices.Load() {
		text = fmt.Sprintf("the policy of this organisation is NOT enforced here: %v", why)
	}
	f.warn("firewall policy", text)
}

// report says what a gateway lacks without our table, and returns when to look
// again, or 0.
func (f *firewall) report(err error) time.Duration {
	f.unpoliced(err)
	if err == nil {
		f.warn("firewall", "")
		return 0
	}
	f.warn("firewall", fmt.Sprintf("tcp segments are not clamped, so hosts with broken path mtu discovery may stall, "+
		"and other sites can reach networks that this gateway does not announce: %v", err))
	if c, ok := errors.AsType[*fw.ContestedError](err); ok {
		return c.Wait
	}
	return rulesRetry
}

// watch repairs our table and looks at those of others when rules change, until
// ctx ends.
func (f *firewall) watch(ctx context.Context) {
	var wg sync.WaitGroup // all end with ctx
	defer wg.Wait()
	wg.Go(func() {
		err := fw.Watch(ctx, func() { wake(f.changed); wake(f.foreign) })
		if ctx.Err() == nil {
			f.log.Warn("changes of the firewall are seen late", "err", err)
		}
	})
	wg.Go(func() {
		for {
			began := time.Now()
			f.diagnose()
			f.diagnoseRouting()
			if !waitForRules(ctx, f.foreign, max(rulesPause, rulesShare*time.Since(began)), 0) {
				return
			}
		}
	})
	if f.table == nil {
		return
	}
	for waitForRules(ctx, f.changed, rulesPause, f.report(f.table.Repair())) {
	}
}

// waitForRules returns when changed was woken or the time for another try has come, if
// there is one, but not before the pause is over. It reports whether ctx is
// still good.
func waitForRules(ctx context.Context, changed chan struct{}, pause, retry time.Duration) bool {
	var again <-chan time.Time
	if retry > 0 {
		again = time.After(retry)
	}
	select {
	case <-ctx.Done():
		return false
	case <-time.After(pause):
	}
	select {
	case <-ctx.Done():
		return false
	case <-changed:
	case <-again:
	}
	return true
}

// diagnose warns of foreign firewalls that drop what this gateway forwards.
func (f *firewall) diagnose() {
	findings, err := fw.Diagnose(f.link)
	if err != nil {
		f.log.Debug("foreign firewalls cannot be read", "err", err)
		if len(findings) == 0 {
			return // what was known stays
		}
	}
	var texts []string
	for _, finding := range findings {
		texts = append(texts, finding.String())
	}
	text := ""
	if len(texts) > 0 {
		text = "a firewall of this host drops forwarded packets: " + strings.Join(texts, " · ")
	}
	f.warn("foreign firewall", text)
}

// diagnoseRouting warns of rules that lead what should enter the overlay past it.
func (f *firewall) diagnoseRouting() {
	lans := f.lans.Load()
	if lans == nil {
		return
	}
	found, err := hostnet.Diverted(f.link, *lans, f.marks)
	if err != nil {
		f.log.Debug("policy routing cannot be read", "err", err)
		return
	}
	var texts []string
	for _, d := range found {
		texts = append(texts, d.String())
	}
	text := ""
	if len(texts) > 0 {
		text = "policy routing of this host leads packets past the mesh: " + strings.Join(texts, " · ")
	}
	f.warn("policy routing", text)
}

// marks returns the bits of the marks that packets of this host can have.
func (f *firewall) marks() uint32 {
	bits, err := fw.Marks(f.link)
	if err != nil {
		f.log.Debug("marks of packets cannot be read", "err", err)
	}
	return bits
}

func (f *firewall) close() error {
	if f.table == nil {
		return nil
	}
	return f.table.Close()
}
