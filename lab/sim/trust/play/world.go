// Package play runs one schedule of the membership simulator: whole gateways without a data path, through
// package core, on a network and disks in memory, in a testing/synctest bubble.
package play

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/lab/sim/trust/oracle"
	"github.com/planetmesh/planetmesh/lab/sim/trust/schedule"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// world is one mesh and its operator.
type world struct {
	random   *rand.Rand // of the steps' details; draw.go has its own
	log      *slog.Logger
	network  *overlaytest.Network
	oracle   *oracle.Oracle
	began    time.Time
	machines map[int]*machine
	tickets  map[int]*ticket
	backups  map[int]backup
	secret   core.Secret // for the next recovery
	result   schedule.Result
}

type machine struct {
	number    int
	host      *overlaytest.Host
	disk      *disk
	clock     atomic.Int64 // its error in nanoseconds
	part      int
	name      string // empty until it has joined
	ephemeral bool
	destroyed bool
	gateway   *core.Mesh    // nil: does not run
	status    oracle.Status // the last one
}

type ticket struct {
	core.Ticket
	id        string
	issuer    *machine
	ephemeral bool
}

type backup struct {
	of    *machine
	files map[string][]byte
	known oracle.Backup
}

// Run runs a schedule until an invariant breaks. log gets the log of all gateways; it may be nil. The gateways
// keep running: the process is expected to end.
func Run(s schedule.Schedule, log *slog.Logger) (schedule.Result, error) {
	w := &world{
		random: rand.New(rand.NewPCG(s.Seed, 1)),
		log:    log, began: time.Now(),
		network:  overlaytest.NewNetwork(overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}, Seed: s.Seed}),
		machines: make(map[int]*machine), tickets: make(map[int]*ticket), backups: make(map[int]backup),
		result: schedule.Result{
			Schedule: schedule.Schedule{Seed: s.Seed},
			Tried:    make(map[schedule.Op]int), Worked: make(map[schedule.Op]int),
		},
	}
	if err := w.found(); err != nil {
		return schedule.Result{}, err
	}
	for _, step := range s.Steps {
		w.do(step)
	}
	if s.Draw > 0 {
		draw(w, s.Seed, s.Draw)
	}
	w.result.Violation, w.result.Simulated = w.oracle.Violation(), time.Since(w.began)
	w.result.Checked, w.result.Excluded = w.oracle.Checked, w.oracle.Excluded
	return w.result, nil
}

func (w *world) found() error {
	m := w.machine(0)
	name, prefixes := schedule.SiteName(0), []netip.Prefix{schedule.Prefix(0)}
	r, err := core.Init(m.disk.mount(), core.InitRequest{Mesh: "sim", Site: name, Gateway: name, Prefixes: prefixes, Now: m.now})
	if err != nil {
		return fmt.Errorf("create the mesh: %w", err)
	}
	m.name, w.secret = name, r.Recovery
	w.oracle = oracle.New(oracle.Identity{ID: r.GatewayID.String(), Name: r.Gateway, Site: r.Site, Prefixes: prefixes})
	if err := w.start(m); err != nil {
		return err
	}
	return w.command(m, func(ctx context.Context, g *core.Mesh) error { return applyDocument(ctx, g, "") })
}

// machine returns the machine with a number; at first it has an empty disk.
func (w *world) machine(n int) *machine {
	if w.machines[n] == nil {
		host := w.network.Host(overlaytest.Underlay(n))
		w.machines[n] = &machine{number: n, host: host, disk: &disk{powerOff: host.Crash, files: make(map[string][]byte), hits: w.result.Worked}}
	}
	return w.machines[n]
}

// all returns the machines of the founder's organisation that match, in the order of their numbers.
func (w *world) all(match func(*machine) bool) (out []*machine) {
	for _, n := range slices.Sorted(maps.Keys(w.machines)) {
		if m := w.machines[n]; n != schedule.Partner && match(m) {
			out = append(out, m)
		}
	}
	return out
}

func (m *machine) joined() bool  { return m.name != "" }
func (m *machine) runs() bool    { return m.gateway != nil }
func (m *machine) issues() bool  { return m.runs() && m.status.Issuer }
func (m *machine) stopped() bool { return m.joined() && !m.runs() && !m.destroyed }

// now is the wall clock of the machine.
func (m *machine) now() time.Time { return time.Now().Add(time.Duration(m.clock.Load())) }

func (w *world) logger(m *machine) *slog.Logger {
	if w.log == nil {
		return nil
	}
	return w.log.With("machine", m.number)
}

// open starts a new process on a machine.
func (w *world) open(m *machine) (*core.Mesh, error) {
	return core.Open(context.Background(), core.Config{
		Store: m.disk.mount(), Device: core.DeviceNone, Port: core.DefaultPort,
		ListenPacket: m.host.ListenPacket, LocalAddrs: m.host.Addrs, Now: m.now, Logger: w.logger(m),
	})
}

// enrol redeems a ticket on a machine. With the ticket of an organisation, first has the site and the prefixes.
func (w *world) enrol(ctx context.Context, m *machine, t core.Ticket, first core.FirstGateway) (oracle.Identity, error) {
	options := core.JoinOptions{ListenPacket: m.host.ListenPacket, Now: m.now, Logger: w.logger(m), First: first}
	r, err := core.Join(ctx, m.disk.mount(), t, options)
	return oracle.Identity{ID: r.GatewayID.String(), Name: r.Gateway, Site: r.Site, Prefixes: r.Prefixes, NotAfter: r.NotAfter}, err
}

func statusOf(g *core.Mesh) oracle.Status {
	s, policy := g.Status(), g.Trust().Policy()
	out := oracle.Status{
		ID: s.Self.ID, Issuer: s.Self.Issuer, NotAfter: s.Self.NotAfter, Granted: s.Self.Granted, Warnings: s.Warnings,
		ACL: oracle.HeldACL{Text: policy.Text, Missing: policy.Missing}, Signers: policy.Signers,
		Peers: make(map[string]string), Routes: make(map[netip.Prefix]string),
	}
	for _, p := range s.Peers {
		out.Peers[p.ID] = string(p.State)
	}
	for _, r := range s.Routes {
		if _, taken := out.Routes[r.Prefix]; !taken || !r.Local {
			out.Routes[r.Prefix] = r.Gateway
		}
	}
	return out
}

func (m *machine) view() oracle.View {
	full, _ := m.disk.state()
	return oracle.View{
		Status: m.status, Machine: m.number, Part: m.part, Clock: time.Duration(m.clock.Load()),
		Files: m.disk.snapshot(), DiskFull: full, WriteFailed: m.disk.lastFailure(),
	}
}

func (w *world) start(m *machine) error {
	g, err := w.open(m)
	if _, crashed := m.disk.state(); err != nil && crashed {
		return err
	}
	if err != nil {
		if w.oracle.MayRemoveTime(time.Now(), m.view(), err) {
			m.disk.remove("time")
		}
		if g, err = w.open(m); err != nil { // a single write may have failed
			w.oracle.StartFailed(time.Now(), m.view(), err)
			return err
		}
	}
	m.gateway = g
	w.observe()
	return nil
}

func (w *world) stop(m *machine) {
	if m.runs() {
		_ = m.gateway.Close() // it reports a disk that is full or gone
		m.gateway = nil
		w.oracle.Stopped(time.Now(), m.number)
	}
}

func (w *world) crash(m *machine) {
	if m.runs() {
		m.disk.crash()
		go m.gateway.Close() //nolint:errcheck // it has neither disk nor network
		m.gateway = nil
		w.oracle.Crashed(time.Now(), m.number)
	}
}

// reap notices the machines that a write has crashed.
func (w *world) reap() {
	for _, m := range w.all((*machine).runs) {
		if _, crashed := m.disk.state(); crashed {
			w.crash(m)
		}
	}
}

// observe shows the oracle all running gateways. Like meshd, it opens a gateway again that has ended by itself.
func (w *world) observe() {
	w.reap()
	var views []oracle.View
	var ended []*machine
	for _, m := range w.all((*machine).runs) {
		select {
		case <-m.gateway.Done():
			w.oracle.Ended(m.number)
			w.stop(m)
			ended = append(ended, m)
		default:
			m.status = statusOf(m.gateway)
			views = append(views, m.view())
		}
	}
	w.observePartner()
	w.oracle.Observe(time.Now(), views)
	for _, m := range ended {
		if m.destroyed = m.ephemeral; !m.destroyed {
			_ = w.start(m) // the oracle judges the error
		}
	}
}

// repartition applies the machines' parts to the network.
func (w *world) repartition() {
	var side []netip.Addr
	for _, n := range slices.Sorted(maps.Keys(w.machines)) {
		if m := w.machines[n]; m.part != 0 {
			side = append(side, m.host.Addr())
		}
	}
	w.network.Partition(side)
}

// do runs a step, unless it refers to something that does not exist, and reports whether it has worked.
func (w *world) do(s schedule.Step) bool {
	run := w.prepare(s)
	if run == nil || w.oracle.Violation() != nil {
		return false
	}
	line := fmt.Sprintf("day %d\t%v", time.Since(w.began)/schedule.Day, s)
	if w.log != nil {
		w.log.Info("STEP", "step", line)
	}
	err := run()
	w.result.Tried[s.Op]++
	if err != nil {
		line += fmt.Sprintf("  (failed: %.110q)", err)
	} else if !slices.Contains(diskFaults, s.Op) {
		w.result.Worked[s.Op]++
	}
	w.result.Schedule.Steps, w.result.Trace = append(w.result.Schedule.Steps, s), append(w.result.Trace, line)
	w.observe()
	if !s.Hurry && !slices.Contains(immediate, s.Op) {
		w.converge(slices.Contains(reconnecting, s.Op))
	}
	if len(w.result.Trace)%4 == 0 {
		runtime.GC() // a deterministic process has no other collections
	}
	return err == nil
}

var (
	diskFaults = []schedule.Op{schedule.CrashAt, schedule.FailWrite, schedule.FillDisk}
	// immediate are the steps after which there is nothing to wait for.
	immediate = append([]schedule.Op{schedule.Backup, schedule.Stop, schedule.Crash, schedule.Destroy, schedule.Wait}, diskFaults...)
	// reconnecting are the steps after which gateways may have to catch up by their periodic work.
	reconnecting = []schedule.Op{schedule.Heal, schedule.Partition, schedule.Start, schedule.Restore, schedule.FreeDisk, schedule.Clock,
		schedule.Pause}
)
