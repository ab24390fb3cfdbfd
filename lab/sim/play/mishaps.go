package play

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/lab/sim/history"
	"github.com/planetmesh/planetmesh/meshd/meshdtest"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// healthBound is how long the health of all gateways may differ from the state of the mesh. It covers the minute after which an
// issuer renews its own certificate, and the backoff of a gateway that has failed to renew.
const healthBound = 150 * time.Second

// playMishaps plays the mishaps of the history with the repairs of the manual, and reports whether the mesh has survived.
func (r *recovery) playMishaps() bool {
	if len(r.history.Mishaps) == 0 {
		return true
	}
	founder, second := r.world.Gateway(0), r.world.Gateway(1)
	r.must((*core.Mesh)(founder.Mesh()).Trust().AddIssuer(r.t.Context(), second.Name))
	time.Sleep(5 * time.Second) // virtual: the issuers replicate their ledgers
	for _, g := range r.world.Gateways() {
		g.BackUp()
	}
	y := year{recovery: r, issuers: map[int]bool{0: true, 1: true}, full: make(map[int]bool), overdue: make(map[int]bool)}
	for _, m := range r.history.Mishaps {
		y.play(m)
		what := fmt.Sprintf("after %+v", m)
		if !r.awaitPackets(what) || !r.awaitHealth(what, func(site int) bool { return y.overdue[site] }) {
			return false
		}
	}
	for _, g := range r.world.Gateways() {
		g.FillDisk(false)
	}
	return r.awaitHealth("once all disks have room", func(int) bool { return false }) && r.awaitPackets("once all disks have room")
}

func (r *recovery) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// year is what the mishaps so far have left behind, by site.
type year struct {
	*recovery
	issuers, full, overdue map[int]bool
}

func (y year) play(m history.Mishap) {
	g := y.world.Gateway(m.Site)
	switch m.Kind {
	case history.LostAndReplaced, history.LostAndRestored:
		y.loseMachine(g, m)
	case history.FullDisk:
		g.FillDisk(true)
		y.full[m.Site] = true
	case history.Clone:
		y.runClone(g, m.For)
	case history.Pause:
		y.pause(m.For)
	}
}

func (y year) loseMachine(g *overlaytest.Gateway, m history.Mishap) {
	g.Crash()
	y.awaitHealth("while "+g.Name+" is lost", func(int) bool { return false })
	time.Sleep(time.Duration(m.For) * time.Second) // virtual
	if m.Kind == history.LostAndRestored {
		g.Restore()
	} else {
		issuer := 0
		if g.Index == 0 {
			issuer = 1
		}
		y.must(g.Replace(y.world.Gateway(issuer)))
		delete(y.issuers, g.Index)
	}
	y.must(g.Start())
	if g.Index != 0 {
		return
	}
	// A metered gateway calls a lost hub rarely, so its operator runs meshd connect.
	ctx, cancel := context.WithTimeout(y.t.Context(), time.Minute)
	defer cancel()
	for site, s := range y.history.Sites {
		if s.Metered {
			_, err := (*core.Mesh)(y.world.Gateway(site).Mesh()).Connect(ctx, g.Mesh().Status().Self.Endpoints[:1])
			y.must(err)
		}
	}
}

// runClone lets a copy of a gateway run for some seconds, in which no packet may be lost.
func (y year) runClone(g *overlaytest.Gateway, seconds int) {
	clone, err := g.Clone(netip.MustParseAddr("198.19.1.1"))
	y.must(err)
	for second := range seconds {
		if !y.exchangePackets() {
			y.judge.Result.Late = append(y.judge.Result.Late, fmt.Sprintf("packets are lost %d s after %s was cloned", second, g.Name))
			break
		}
	}
	// The copy is noticed if it reaches a gateway, which it cannot if all other sites are behind NATs.
	reachesPeer := slices.ContainsFunc(clone.Status().Peers, func(p core.PeerStatus) bool { return !p.LastSeen.IsZero() })
	y.awaitHealth("while "+g.Name+" has a clone", func(site int) bool { return site == g.Index && reachesPeer })
	if healthy, reason := meshdtest.Health(clone.Status()); healthy {
		y.judge.Result.WrongHealth = append(y.judge.Result.WrongHealth, "the clone of "+g.Name+" is healthy: "+reason)
	}
	y.must(clone.Close())
}

func (y year) pause(days int) {
	for _, g := range y.world.Gateways() {
		g.Crash()
	}
	time.Sleep(time.Duration(days) * 24 * time.Hour) // virtual
	y.world.StartAll()
	// An issuer needs its disk for each certificate, and only it can sign its own.
	canRenew := func(site int) bool { return y.issuers[site] && !y.full[site] }
	for site := range y.history.Sites {
		renewed := canRenew(site) || (!y.issuers[site] && (canRenew(0) || canRenew(1)))
		y.overdue[site] = days >= history.OverdueAfter && !renewed
	}
}

// exchangePackets lets a second pass, and reports whether a packet has passed from each site to each other site.
func (r *recovery) exchangePackets() (all bool) {
	r.round++
	r.eachDirection(func(from, to int) { r.world.Send(from, to, r.round) })
	time.Sleep(time.Second) // virtual
	synctest.Wait()
	all = true
	r.eachDirection(func(from, to int) { all = all && r.passed(from, to) })
	return all
}

// awaitPackets reports whether all sites carry packets again in time, for three seconds in a row.
func (r *recovery) awaitPackets(when string) bool {
	const steady = 3
	for good, end := 0, time.Now().Add(history.LongerBound); good < steady; {
		good++
		if r.exchangePackets() {
			continue
		}
		good = 0
		if time.Now().After(end) {
			r.judge.Result.Late = append(r.judge.Result.Late, fmt.Sprintf("%s: not all sites carry packets within %v", when, history.LongerBound))
			return false
		}
	}
	return true
}

// awaitHealth reports whether, in time, exactly those running gateways fail their health check that miss a member, or for
// which hasFault is true.
func (r *recovery) awaitHealth(when string, hasFault func(site int) bool) bool {
	for end := time.Now().Add(healthBound); ; {
		r.exchangePackets()
		var wrong []string
		for _, g := range r.world.Running() {
			want := !hasFault(g.Index)
			for other := range r.history.Sites {
				want = want && (other == g.Index || (r.passed(g.Index, other) && r.passed(other, g.Index)))
			}
			if healthy, reason := meshdtest.Health((*core.Mesh)(g.Mesh()).Status()); healthy != want {
				wrong = append(wrong, fmt.Sprintf("%s: %s is healthy: %t (%s)", when, g.Name, healthy, reason))
			}
		}
		if len(wrong) == 0 || time.Now().After(end) {
			r.judge.Result.WrongHealth = append(r.judge.Result.WrongHealth, wrong...)
			return len(wrong) == 0
		}
	}
}
