//go:build crowd

package fleet

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/generated"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

var (
	leaves = flag.Int("leaves", 2000, "the number of leaves")
	doc    = flag.String("doc", "", "the page into which the table is written")
)

const (
	gateways = 4 // the first two are issuers
	replicas = 10

	startWindow = 10 * time.Second // within which all leaves start
	callWindow  = 3 * time.Second  // within which all leaves send a request after a kill
	settleTime  = 20 * time.Second // for the preshared keys, and for new home gateways
	idleWindow  = 30 * time.Second
	patience    = time.Minute
)

type result struct {
	running     int           // the leaves that were served after the last kill, and have a home gateway at the end
	firstAnswer time.Duration // p99, from the start of a leaf
	afterKill   time.Duration // p99 of the clients of the killed replicas, in the worse round
	busiest     float64       // the clients of a live replica, as a multiple of its share
	idle        float64       // B/s that the replicas send to leaves, for each connection
	replacement time.Duration // until a new replica has joined without the issuer of its ticket
}

var lastLine string

// TestMain prints the summary after the lines of package testing.
func TestMain(m *testing.M) {
	code := m.Run()
	fmt.Print(lastLine)
	os.Exit(code)
}

func (r result) report(t *testing.T, command string) {
	table := "| leaves running | first answer, p99 | answer after a kill, p99 | busiest replica | idle connection | join at the second issuer |\n|" + strings.Repeat("---:|", 6) + "\n" +
		fmt.Sprintf("| %d | %.1f s | %.1f s | %.2f × its share | %.0f B/s | %.1f s |\n", r.running, r.firstAnswer.Seconds(), r.afterKill.Seconds(), r.busiest, r.idle, r.replacement.Seconds())
	fmt.Print(table)
	lastLine = fmt.Sprintf("fleet: members %d running, first answer p99 %.1f s, after a kill p99 %.1f s, busiest replica x %.2f\n", r.running, r.firstAnswer.Seconds(), r.afterKill.Seconds(), r.busiest)
	if r.running != *leaves || r.firstAnswer > 10*time.Second || r.afterKill > 15*time.Second || r.busiest > 2 || r.idle > 90 {
		t.Error("want all leaves running, a first answer within 10 s, an answer within 15 s of a kill, at most twice the share, and at most 90 B/s")
	}
	if *doc != "" {
		check(t, generated.Write(*doc, command, table+"\n"+generated.Machine()+"."))
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type fleet struct {
	t                          *testing.T
	gateways, replicas, leaves []*member
}

// measure runs the gateways and replicas on servers, and a leaf on each of clients.
func measure(t *testing.T, servers, clients []host) (r result) {
	f := &fleet{t: t}
	defer func() {
		for _, m := range slices.Concat(f.leaves, f.replicas, f.gateways) {
			m.kill()
		}
	}()
	f.startGateways(servers[:gateways])
	web := f.ticket(core.TicketRequest{Site: "web", Uses: core.UnlimitedUses, Ephemeral: true})
	app := f.ticket(core.TicketRequest{Site: "app", Uses: core.UnlimitedUses, Leaf: true})
	for _, h := range servers[gateways:] {
		f.startReplica(h, web)
	}
	time.Sleep(10 * time.Second)

	r.firstAnswer = f.startLeaves(clients, app)
	r.busiest = f.busiest()
	time.Sleep(settleTime)
	r.afterKill = f.kill(f.replicas[0], f.gateways[gateways-1])
	r.busiest = max(r.busiest, f.busiest())
	time.Sleep(settleTime)
	r.afterKill = max(r.afterKill, f.kill(f.replicas[1], f.gateways[0]))
	r.busiest = max(r.busiest, f.busiest())

	began := time.Now()
	f.startReplica(servers[gateways], web)
	r.replacement = time.Since(began)

	time.Sleep(settleTime)
	before := f.sentByReplicas()
	time.Sleep(idleWindow)
	r.idle = float64(f.sentByReplicas()-before) / idleWindow.Seconds() / float64(len(f.leaves))
	for _, m := range f.leaves {
		if m.replica >= 0 && len(m.Mesh().Self().Homes) > 0 {
			r.running++
		}
	}
	return r
}

func (f *fleet) ticket(req core.TicketRequest) string {
	ticket, err := f.gateways[0].Mesh().Ticket(req)
	check(f.t, err)
	return ticket.Text()
}

func (f *fleet) startGateways(hosts []host) {
	for i, h := range hosts {
		m, site := new(member), fmt.Sprint("site", i)
		var err error
		if i == 0 {
			m.Gateway, _, err = meshnet.Create(f.t.Context(), m.config(h, core.DefaultPort, ""), "lab", site)
		} else {
			m.Gateway, err = meshnet.Start(f.t.Context(), m.config(h, core.DefaultPort, f.ticket(core.TicketRequest{Site: site, Relay: true})))
		}
		check(f.t, err)
		f.gateways = append(f.gateways, m)
	}
	check(f.t, f.gateways[0].Mesh().WaitReachable(f.t.Context(), "gw-site1"))
	check(f.t, f.gateways[0].Mesh().Trust().AddIssuer(f.t.Context(), "gw-site1"))
	time.Sleep(5 * time.Second)
}

func (f *fleet) startReplica(h host, ticket string) {
	m := new(member)
	var err error
	m.Gateway, err = meshnet.Start(f.t.Context(), m.config(h, firstReplicaPort+len(f.replicas), ticket))
	check(f.t, err)
	check(f.t, m.serve(len(f.replicas)))
	f.replicas = append(f.replicas, m)
}

// startLeaves returns the p99 of the time from the start of a leaf, before its join, to its first answer.
func (f *fleet) startLeaves(hosts []host, ticket string) time.Duration {
	for range hosts {
		f.leaves = append(f.leaves, new(member))
	}
	took := make([]time.Duration, len(hosts))
	f.eachLeaf(startWindow, func(i int, m *member) (err error) {
		began := time.Now()
		m.Gateway, err = meshnet.Start(f.t.Context(), m.config(hosts[i], firstLeafPort+i, ticket))
		if err == nil {
			err = m.call()
		}
		took[i] = time.Since(began)
		return err
	})
	if f.t.Failed() {
		f.t.FailNow()
	}
	return f.p99("first answer", took)
}

// kill returns the p99 of the time from the kill to the next answer, among the clients of the replica.
func (f *fleet) kill(replica, gateway *member) time.Duration {
	replica.kill()
	gateway.kill()
	began := time.Now()
	took := make([]time.Duration, len(f.leaves))
	f.eachLeaf(callWindow, func(i int, m *member) error {
		affected := m.replica == slices.Index(f.replicas, replica)
		err := m.call()
		if affected {
			took[i] = time.Since(began)
		}
		return err
	})
	return f.p99("answer after a kill", slices.DeleteFunc(took, func(d time.Duration) bool { return d == 0 }))
}

// eachLeaf calls do for each leaf at a random time within a window, and waits for all calls.
func (f *fleet) eachLeaf(window time.Duration, do func(int, *member) error) {
	var wg sync.WaitGroup
	for i, m := range f.leaves {
		wg.Go(func() {
			time.Sleep(rand.N(window))
			if err := do(i, m); err != nil {
				f.t.Errorf("leaf %d: %v", i, err)
			}
		})
	}
	wg.Wait()
}

func (f *fleet) p99(what string, took []time.Duration) time.Duration {
	if len(took) == 0 {
		f.t.Fatalf("%s: no leaf was measured", what)
	}
	slices.Sort(took)
	percentile := func(p int) time.Duration { return took[(len(took)*p+99)/100-1].Round(10 * time.Millisecond) }
	f.t.Logf("%s: %d leaves, median %v, p90 %v, p99 %v, last %v", what, len(took), percentile(50), percentile(90), percentile(99), percentile(100))
	for _, m := range []*member{f.gateways[1], f.replicas[replicas-1]} { // these are never killed
		s := m.Mesh().Status()
		maps.DeleteFunc(s.Counters, func(_ string, n uint64) bool { return n == 0 })
		f.t.Logf("%s: warnings %.300q, counters %v", s.Self.Gateway, strings.Join(s.Warnings, "; "), s.Counters)
	}
	return percentile(99)
}

func (f *fleet) busiest() float64 {
	clients := make([]int, len(f.replicas))
	for _, m := range f.leaves {
		if m.replica >= 0 {
			clients[m.replica]++
		}
	}
	f.t.Logf("clients of each replica: %v", clients)
	live := slices.DeleteFunc(slices.Clone(f.replicas), func(m *member) bool { return m.killed.Load() })
	return float64(slices.Max(clients)*len(live)) / float64(len(f.leaves))
}

func (f *fleet) sentByReplicas() (bytes int64) {
	for _, m := range f.replicas {
		bytes += m.sent.Load()
	}
	return bytes
}
