//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/sim/history"
)

// realLimits keep a history with real daemons to a few minutes.
var realLimits = history.Limits{Sites: 3, Longest: 100}

// runHistories plays histories of uplink faults with real daemons behind the kernel's NAT, and returns how many of
// the histories broke the promise of recovery.
func (o options) runHistories(ctx context.Context, first uint64, count int, out io.Writer) (broken int, err error) {
	var mu sync.Mutex
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(max(o.jobs, 1))
	for seed := first; seed < first+uint64(count); seed++ {
		g.Go(func() error {
			h := history.Draw(seed, realLimits)
			o.logf("history %d:\n%v", seed, h)
			result, err := o.playHistory(ctx, h)
			if err != nil {
				return fmt.Errorf("history %d: %w", seed, err)
			}
			mu.Lock()
			defer mu.Unlock()
			if len(result.Late) > 0 {
				broken++
				fmt.Fprintf(out, "history %d: BROKEN\n%v%s\n", seed, h, strings.Join(result.Late, "\n"))
				return nil
			}
			slowest := max(result.Slowest, result.SlowestLonger).Round(time.Second)
			fmt.Fprintf(out, "history %d: reconnected %v after %d s of faults\n", seed, slowest, h.End())
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return broken, err
	}
	fmt.Fprintf(out, "robustness: histories %d, reconnected %d\n", count, count-broken)
	return broken, nil
}

// historyRun is one history in one laboratory.
type historyRun struct {
	history history.History
	lab     *meshlab.Internet
	moves   []int  // how often each site has got a new address
	named   []int  // the value of moves that the site's host name leads to
	crashed []bool // by site
}

// playHistory plays one history. An error is a failure of the laboratory.
func (o options) playHistory(ctx context.Context, h history.History) (result history.Result, err error) {
	n := len(h.Sites)
	r := &historyRun{history: h, moves: make([]int, n), named: make([]int, n), crashed: make([]bool, n)}
	r.lab, err = meshlab.StartInternet(ctx, o.meshd, r.sites()...)
	if err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, r.lab.Close()) }()
	connecting, cancel := context.WithTimeout(ctx, o.patience)
	defer cancel()
	if err := r.prepare(connecting); err != nil {
		return result, errors.Join(err, r.lab.Logs())
	}
	if err := r.playFaults(ctx); err != nil {
		return result, err
	}
	judge := history.NewJudge(h)
	if o.limit == 0 {
		judge.Patience = o.patience
	}
	for repaired := time.Now(); !judge.Done(); {
		at := time.Since(repaired)
		m, err := r.ping(ctx, time.Second+at/10) // a busy machine needs longer
		if err != nil {
			return result, err
		}
		judge.Round(at, func(a, b int) bool { return m.RTT[a][b] >= 0 && m.RTT[b][a] >= 0 })
	}
	if len(judge.Result.Late) > 0 {
		judge.Result.Late = append(judge.Result.Late, fmt.Sprint(r.lab.Logs()))
	}
	return judge.Result, nil
}

func siteName(site int) string    { return fmt.Sprint("s", site) }
func dynamicName(site int) string { return siteName(site) + ".example.org" }

// publicAddress returns the address of a site after some moves. The first address is that of package meshlab.
func publicAddress(site, moves int) string { return fmt.Sprint("203.0.113.", site+1+10*moves) }

// sites returns the laboratory's sites. The kernel has no NAT that only remaps, so a symmetric NAT takes its place.
func (r *historyRun) sites() (sites []meshlab.Site) {
	nats := map[history.Access][]netlab.NAT{
		history.HomeNAT:   meshlab.Home,
		history.Remapping: meshlab.Symmetric,
		history.Symmetric: meshlab.Symmetric,
		history.CGNAT:     slices.Concat(meshlab.Symmetric, meshlab.Home),
	}
	for i, s := range r.history.Sites {
		config := fmt.Sprintf("metered: %t\n", s.Metered)
		if s.Named && !s.Seeded {
			config += fmt.Sprintf("endpoints: ['%s:%d']\n", dynamicName(i), meshPort)
		}
		if i > 0 && r.history.Sites[0].Seeded {
			config += fmt.Sprintf("seeds: ['%s:%d']\n", dynamicName(0), meshPort)
		}
		sites = append(sites, meshlab.Site{Name: siteName(i), NATs: nats[s.Access], Relays: s.Relay, Config: config})
	}
	return sites
}

func (r *historyRun) gateway(site int) string { return r.lab.Sites[site].Gateways()[0] }

// edge returns the host that has the public address of a site.
func (r *historyRun) edge(site int) string {
	if len(r.lab.Sites[site].NATs) > 0 {
		return siteName(site) + "-nat0"
	}
	return r.gateway(site)
}

// prepare gives the gateways their host names and unreachable addresses, and connects the mesh.
func (r *historyRun) prepare(ctx context.Context) error {
	err := r.publishNames(ctx)
	for site, s := range r.history.Sites {
		script := []string{"mount --bind hosts /etc/hosts"}
		for i := range s.Unreachable {
			script = append(script, fmt.Sprintf("ip address add 172.20.%d.%d/32 dev lan0", site, i+1))
		}
		err = errors.Join(err, r.lab.Shell(ctx, r.gateway(site), strings.Join(script, "\n")))
	}
	if err != nil {
		return err
	}
	return r.lab.Connect(ctx)
}

// publishNames rewrites the hosts file of each gateway, which takes the place of dynamic DNS.
func (r *historyRun) publishNames(ctx context.Context) (err error) {
	var hosts strings.Builder
	for site, moves := range r.named {
		fmt.Fprintln(&hosts, publicAddress(site, moves), dynamicName(site))
	}
	for site := range r.named {
		err = errors.Join(err, r.lab.Shell(ctx, r.gateway(site), fmt.Sprintf("echo '%s' >hosts", hosts.String())))
	}
	return err
}

// ping pings between the hosts of all sites, and takes at least a second.
func (r *historyRun) ping(ctx context.Context, timeout time.Duration) (*netlab.Matrix, error) {
	began := time.Now()
	var hosts []string
	for _, s := range r.lab.Sites {
		hosts = append(hosts, s.Name)
	}
	m, err := r.lab.World().PingAll(ctx, netlab.PingOptions{Hosts: hosts, Timeout: timeout})
	return m, errors.Join(err, sleep.For(ctx, time.Second-time.Since(began)))
}

// playFaults returns when the last fault is repaired.
func (r *historyRun) playFaults(ctx context.Context) error {
	h := r.history
	for now := 0; ; now++ {
		err := r.applyFaults(ctx, now)
		switch {
		case err != nil, now == h.End():
			return err
		case h.Busy:
			_, err = r.ping(ctx, time.Second)
		default:
			err = sleep.For(ctx, time.Second)
		}
		if err != nil {
			return err
		}
	}
}

// applyFaults brings the laboratory into the state of a second of the history.
func (r *historyRun) applyFaults(ctx context.Context, now int) (err error) {
	if !r.history.ChangesAt(now) {
		return nil
	}
	for _, f := range r.history.Faults {
		if f.Kind == history.NATReset && now == f.At {
			flush := func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) }
			err = errors.Join(err, r.lab.World().Host(r.edge(f.Site)).Do(flush))
		}
		if f.Kind == history.NewAddress && now == f.At {
			r.moves[f.Site]++
			script := fmt.Sprintf("ip -4 address flush dev wan0; ip address add %s/24 dev wan0", publicAddress(f.Site, r.moves[f.Site]))
			err = errors.Join(err, r.lab.Shell(ctx, r.edge(f.Site), script))
		}
		if f.Kind == history.NewAddress && now == f.End() {
			r.named[f.Site] = r.moves[f.Site]
			err = errors.Join(err, r.publishNames(ctx))
		}
	}
	for site := range r.history.Sites {
		err = errors.Join(err, r.setFilter(ctx, site, now), r.setProcess(ctx, site, now))
	}
	return err
}

// setFilter drops the packets that a site's uplink loses. A stall is an outage here.
func (r *historyRun) setFilter(ctx context.Context, site, now int) error {
	h := r.history
	var in, out []string
	if h.Has(site, now, history.LossIn, history.Outage, history.Stall) {
		in = append(in, "iifname wan0 drop")
	}
	if h.Has(site, now, history.LossOut, history.Outage, history.Stall) {
		out = append(out, "oifname wan0 drop")
	}
	if h.Has(site, now, history.HeavyLoss) {
		lose := fmt.Sprintf("numgen random mod 100 lt %d drop", history.HeavyLossPercent)
		in = append(in, "iifname wan0 "+lose)
		out = append(out, "oifname wan0 "+lose)
	}
	for other := range h.Sites {
		if h.NoRoute(site, other, now) {
			in = append(in, "ip saddr "+publicAddress(other, r.moves[other])+" drop")
		}
	}
	rules := "table inet fault\ndelete table inet fault\n" +
		chain("fault", "filter", "prerouting", in...) + chain("fault", "filter", "postrouting", out...)
	return r.lab.Shell(ctx, r.edge(site), fmt.Sprintf("echo '%s' | nft -f -", rules))
}

// setProcess kills, starts, stops or continues the daemon of a site.
func (r *historyRun) setProcess(ctx context.Context, site, now int) error {
	name := r.gateway(site)
	wasCrashed := r.crashed[site]
	r.crashed[site] = r.history.Has(site, now, history.Crash)
	switch {
	case r.crashed[site] && wasCrashed:
		return nil
	case r.crashed[site]:
		return r.lab.Kill(name)
	case wasCrashed:
		if err := r.lab.Run(ctx, name, "--config", "meshd.yaml"); err != nil {
			return err
		}
	}
	if r.history.Has(site, now, history.Suspend) {
		return r.lab.Process(name).Signal(syscall.SIGSTOP)
	}
	return r.lab.Process(name).Signal(syscall.SIGCONT)
}
