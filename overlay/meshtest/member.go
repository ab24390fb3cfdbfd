package meshtest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/simhook"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// Member is what a Program works with during one run, from a start until the next crash or stop.
type Member struct {
	// Name is the name of the member in the test, and Site is its site in the mesh. Place is its site in the planet file.
	Name, Site, Place string
	// Gateway has the sockets of this run.
	Gateway *meshnet.Gateway
	// Disk has the files that the earlier runs have left.
	Disk *Disk
}

// Program is the code of a member. It must return when ctx ends. context.Cause(ctx) is then [ErrCrashed] or [ErrStopped].
// A Program that returns nil earlier leaves its member running.
//
// An error or a panic fails the test, unless the member has crashed. During a stop, a Program may also return an error
// that only reports the stop: [ErrStopped], context.Canceled, net.ErrClosed or http.ErrServerClosed.
type Program func(ctx context.Context, m *Member) error

// These errors say why a run has ended.
var (
	// ErrCrashed says that the member has crashed. Its Disk and [meshnet.Gateway.Wait] return this error too.
	ErrCrashed = errors.New("meshtest: the member has crashed")
	// ErrStopped says that the member is asked to stop, as by SIGTERM. Its sockets and its Disk work until the Program returns.
	ErrStopped = errors.New("meshtest: the member is stopped")
)

// returnTimeout is how long a Program may take to return after its context has ended.
const returnTimeout = time.Minute

// machine is the part of a member that survives crashes and stops: its host, its mesh state and its programs.
type machine struct {
	name, place string
	request     meshnet.TicketRequest
	ticket      string // empty for the founder
	host        *overlaytest.Host
	store       *overlay.MemStore
	programs    []Program
	run         *run // the current run, or the last run if the member is not running
	// debounce is the gateway's pause before it applies changed peers and routes. It differs between members, so that
	// their WireGuard handshakes never cross.
	debounce time.Duration

	seed   uint64     // for the generators that shuffle makes
	mu     sync.Mutex // guards random
	random *rand.Rand // chooses among replicas
}

// run is the life of a member from one start to the next crash or stop.
type run struct {
	running  bool
	gateway  *meshnet.Gateway
	disk     *Disk
	inside   atomic.Pointer[simhook.Inside] // replaced when an ephemeral member joins again
	launch   func(Program)                  // starts a Program in its own goroutine
	cancel   context.CancelCauseFunc        // cancels the context of the programs
	returned []chan struct{}                // one for each Program; closed when the Program has returned
}

func (r *run) mesh() simhook.Inside { return *r.inside.Load() }

func newMachine(name, place string, host *overlaytest.Host) *machine {
	return &machine{name: name, place: place, host: host, store: new(overlay.MemStore), run: &run{disk: newDisk(nil)}}
}

// shuffle orders the replicas of a site for a lookup that was called at began. The seed must determine that order.
//
// A lookup that has not waited draws from the member's generator. Lookups that have waited for a path cannot do that:
// they wake at one instant, and the scheduler would decide which lookup draws first. Each such lookup therefore gets its
// own generator, which is seeded with the time of its call.
func (m *machine) shuffle(began time.Time, n int, swap func(i, j int)) {
	if time.Now().After(began) {
		rand.New(rand.NewPCG(m.seed, uint64(began.Truncate(simhook.TimeSlot).UnixNano()))).Shuffle(n, swap)
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.random.Shuffle(n, swap)
}

// Go runs a program on a member, or on each member of a site: now, and again after each start. A member can have
// several programs, which share its Gateway and its Disk.
func (p *Planet) Go(name string, program Program) {
	p.t.Helper()
	for _, m := range p.named(name) {
		m.programs = append(m.programs, program)
		if m.run.running {
			m.run.launch(program)
		}
	}
}

// Gateway returns the gateway of a running member.
func (p *Planet) Gateway(member string) *meshnet.Gateway {
	p.t.Helper()
	const running = true
	return p.inState(p.singleMember(member).name, running)[0].run.gateway
}

// inState returns the members of a name whose state equals running. It ends the test if there is no such member.
func (p *Planet) inState(name string, running bool) []*machine {
	p.t.Helper()
	found := slices.DeleteFunc(p.named(name), func(m *machine) bool { return m.run.running != running })
	switch {
	case len(found) > 0: // no failure
	case running:
		p.t.Fatalf("meshtest: the gateway of %s is stopped; call Start first", name)
	default:
		p.t.Fatalf("meshtest: the gateway of %s is running; call Stop or Crash first", name)
	}
	return found
}

// Stop ends a member, or the running members of a site, like a program that exits. It cancels the programs with
// [ErrStopped], waits until they return, flushes the disk, and returns the errors of [meshnet.Gateway.Close].
func (p *Planet) Stop(name string) (err error) {
	p.t.Helper()
	for _, m := range p.inState(name, true) {
		err = errors.Join(err, p.stop(m))
		p.setRun(m, m.run, false)
	}
	return err
}

func (p *Planet) stop(m *machine) error {
	m.run.cancel(ErrStopped)
	p.awaitReturn(m)
	m.run.disk.close()
	return m.run.gateway.Close()
}

// Crash ends a member, or the running members of a site, like a power failure. At that instant the sockets return errors,
// the disk loses what was not flushed, and the programs are cancelled with [ErrCrashed]. Peers receive nothing more.
func (p *Planet) Crash(name string) {
	p.t.Helper()
	for _, m := range p.inState(name, true) {
		p.crash(m)
	}
}

// crash cuts the member off the network, kills its run, and closes its gateway in the background.
func (p *Planet) crash(m *machine) {
	m.host.Crash()
	m.store = m.store.Clone() // the next run must not see what the closing gateway still writes
	r := m.run
	r.kill()
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	p.running.Go(func() { _ = r.gateway.Shutdown(ended) }) // does not wait, because written data cannot be delivered
	p.setRun(m, m.run, false)
}

// kill makes the sockets and the disk of a run fail, and cancels its programs, so that the programs have no further effect.
// Any goroutine may call kill, also several times.
func (r *run) kill() {
	r.disk.crash(func() {
		r.mesh().Crash(fmt.Errorf("%w: %w", ErrCrashed, overlay.ErrClosed))
		r.cancel(ErrCrashed)
	})
}

// Start starts a member after Stop or Crash, or the members of a site that are not running. A permanent member keeps its
// keys and addresses. An ephemeral member joins again, and fails the test if no issuer answers.
// Start waits until the programs of the last run have returned, and calls them again.
// It returns the gateway of the first member that it has started.
func (p *Planet) Start(name string) *meshnet.Gateway {
	p.t.Helper()
	stopped := p.inState(name, false)
	for _, m := range stopped {
		if !p.awaitReturn(m) {
			p.t.FailNow()
		}
		p.start(m)
	}
	return stopped[0].run.gateway
}

// start begins a new run: it starts the member's gateway, with the hooks that make a run repeatable, and launches the
// programs.
func (p *Planet) start(m *machine) {
	p.t.Helper()
	if m.isEphemeral() {
		m.store = new(overlay.MemStore)
	}
	r := &run{disk: m.run.disk.next()}
	listen := func(ctx context.Context, port uint16) (net.PacketConn, error) {
		if r.disk.hasCrashed() { // the gateway of that run may still be closing
			return nil, ErrCrashed
		}
		return m.host.ListenPacket(ctx, port)
	}
	c := overlay.Config{
		Store:        m.store,
		Port:         overlay.DefaultPort,
		ListenPacket: listen,
		LocalAddrs:   m.host.Addrs,
		Relaying:     overlay.Relaying{Off: true},
	}
	if p.options.Logger != nil {
		c.Logger = p.options.Logger.With("gateway", m.name)
	}
	if p.options.Configure != nil {
		p.options.Configure(m.name, &c)
	}
	hooks := &simhook.Hooks{
		Shuffle:  m.shuffle,
		Debounce: m.debounce,
		Resolved: dialInTurn,
		OneFlow:  !p.options.RealTime, // with several flow queues, a random hash would decide which flows share a queue
		// After a restart, the exchange of preshared keys would come at a random time, and its two instant handshakes
		// would drop the packets in flight.
		NoPresharedKeys: m.run.gateway != nil,
		Settle:          func() { time.Sleep(time.Microsecond) }, // in a bubble, all other goroutines then wait
		Opened: func(i simhook.Inside) {
			r.inside.Store(&i)
			// The packets of one instant must leave in the order in which their flows began, and not in the scheduler's order.
			if stack := i.Device().Netstack(); stack != nil && !p.options.RealTime {
				stack.SendInOrder(simhook.TimeSlot)
			}
		},
	}
	g, err := meshnet.Start(simhook.NewContext(p.t.Context(), hooks), meshnet.Config{Ticket: m.ticket, Overlay: c})
	if err != nil {
		p.t.Fatalf("meshtest: start the gateway of %s: %v", m.name, err)
	}
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(p.t.Context()))
	r.gateway = g
	r.cancel = cancel
	r.launch = func(program Program) {
		returned := make(chan struct{})
		r.returned = append(r.returned, returned)
		go func() { // ends with ctx
			defer close(returned)
			p.call(ctx, program, &Member{Name: m.name, Site: m.request.Site, Place: m.place, Gateway: g, Disk: r.disk})
		}()
	}
	p.setRun(m, r, true)
	for _, program := range m.programs {
		r.launch(program)
	}
}

// dialInTurn is called when a dial has resolved its addresses. The dial has waited for a path for the time waited, and
// could have waited for limit. Dials that wait for one path all wake at one instant, in the scheduler's order.
// dialInTurn restores the order of their calls: each dial sleeps one nanosecond for each time slot (100 µs) that is
// left of its limit, so the dial that has waited longest goes on first.
func dialInTurn(waited, limit time.Duration) {
	if waited > 0 {
		time.Sleep((limit - waited) / simhook.TimeSlot)
	}
}

// call runs a program, and fails the test if the program panics or returns an unexpected error.
// After a crash a real program would not run at all, so call ignores what the program does then.
func (p *Planet) call(ctx context.Context, program Program, m *Member) {
	defer func() {
		if value := recover(); value != nil && !m.Disk.hasCrashed() {
			p.t.Errorf("meshtest: the program of %s has panicked: %v\n%s", m.Name, value, debug.Stack())
		}
	}()
	err := program(ctx, m)
	if err == nil || m.Disk.hasCrashed() {
		return
	}
	stoppedCleanly := ctx.Err() != nil && reportsStop(err)
	if !stoppedCleanly {
		p.t.Errorf("meshtest: the program of %s has failed: %v", m.Name, err)
	}
}

// reportsStop reports whether err only says that the program was stopped. See Program.
func reportsStop(err error) bool {
	expected := []error{ErrStopped, context.Canceled, net.ErrClosed, http.ErrServerClosed}
	return slices.ContainsFunc(expected, func(target error) bool { return errors.Is(err, target) })
}

// setRun records that a run of a member has started or ended, and makes the other members notice the change.
func (p *Planet) setRun(m *machine, r *run, running bool) {
	p.mu.Lock()
	m.run = r
	r.running = running
	p.mu.Unlock()
	p.reprobeChanged()
}

// awaitReturn waits for the programs of a cancelled run. If a program does not return in time, awaitReturn fails the test
// and returns false.
func (p *Planet) awaitReturn(m *machine) bool {
	timeout := time.After(returnTimeout)
	programs := m.run.returned
	m.run.returned = nil
	for _, returned := range programs {
		select {
		case <-returned:
		case <-timeout:
			p.t.Errorf("meshtest: the program of %s still runs %v after its context has ended; make it return then", m.name, returnTimeout)
			return false
		}
	}
	return true
}

// endsOfARun are the errors of meshnet.Gateway.Close that the faults of a test cause.
var endsOfARun = []error{overlay.ErrUndelivered, overlay.ErrEphemeralEnded, ErrCrashed}

// shutDown ends a member with the test.
func (p *Planet) shutDown(m *machine) {
	if !m.run.running {
		p.awaitReturn(m)
		return
	}
	if err := p.stop(m); err != nil && !slices.ContainsFunc(endsOfARun, func(e error) bool { return errors.Is(err, e) }) {
		p.t.Errorf("meshtest: close the gateway of %s: %v", m.name, err)
	}
}
