package play

import (
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/lab/sim/trust/schedule"
)

// maxRunning bounds the CPU time of a run, which grows with the square of the number of gateways.
const maxRunning = 5

// drawer makes up steps and runs them at once, so that each fits the state of the mesh. Faults come as episodes
// that enclose commands and further episodes.
type drawer struct {
	*world
	rand     *rand.Rand
	budget   int // steps that are left
	serial   int // of tickets, backups, sites and prefixes
	depth    int
	commands []choice
	episodes []choice
	freed    []int // prefixes that were released, or whose holder was removed
	used     []int // tickets that were redeemed or cancelled
}

type choice struct {
	weight int
	run    func()
}

// draw runs about n random steps, and then lets the mesh recover from all faults.
func draw(w *world, seed uint64, n int) {
	d := &drawer{world: w, rand: rand.New(rand.NewPCG(seed, 2)), budget: n}
	d.commands = d.vary([]choice{
		{4, d.admit}, {2, d.replace}, {6, d.removeOne}, {1, d.leaveOne}, {2, d.widen}, {4, d.handOver}, {2, d.appoint},
		{3, d.rotate}, {3, d.recoverRoot}, {2, d.leak}, {2, d.reuse}, {3, d.pool},
	})
	d.episodes = d.vary([]choice{
		{6, d.command}, {7, d.diskFault}, {6, d.rollBack}, {6, d.split}, {3, d.absence}, {2, d.wrongClock}, {3, d.idle}, {2, d.longPause},
		{1, d.oldBackup}, {1, d.lose}, {3, d.scenario},
	})
	for range 2 + d.rand.IntN(2) {
		d.admitAs(d.machine(0), d.next(), d.next())
	}
	if seed%2 == 1 {
		d.commands = append(d.commands, d.vary([]choice{{6, d.changeACL}, {1, d.grantPartnersRange}})...)
		d.episodes = append(d.episodes, d.vary([]choice{{6, d.restoreOlderACL}})...)
		d.admitPartner()
		d.restoreOlderACL()
	}
	d.budget = n
	d.scenario() // before other faults and a second issuer can hide its effect
	if seed%2 == 0 {
		d.commands = append(d.commands, d.vary([]choice{{4, d.applyDocument}, {2, d.changeACL}})...)
		d.episodes = append(d.episodes, d.vary([]choice{{3, d.depart}, {2, d.restoreOlderACL}})...)
		left := d.budget
		d.repair()
		d.applyDocument()
		d.depart()
		d.budget = left
	}
	if d.repair(); d.chance(2) {
		d.appoint()
	}
	for idle := 0; d.budget > 0 && idle < 100 && w.oracle.Violation() == nil; idle++ {
		d.one(d.episodes)
		d.repair()
	}
	d.finish()
}

// vary gives each seed its own mix: rare combinations are frequent in some.
func (d *drawer) vary(choices []choice) []choice {
	for i := range choices {
		choices[i].weight *= []int{1, 1, 3, 9}[d.rand.IntN(4)]
	}
	return choices
}

func (d *drawer) one(choices []choice) {
	total := 0
	for _, c := range choices {
		total += c.weight
	}
	n := d.rand.IntN(total)
	for _, c := range choices {
		if n -= c.weight; n < 0 {
			c.run()
			return
		}
	}
}

// chance is true once in n times.
func (d *drawer) chance(n int) bool { return d.rand.IntN(n) == 0 }

func oneOf[T any](d *drawer, list ...T) T { return list[d.rand.IntN(len(list))] }

// pick returns a machine that matches; if there is none, a number that makes the step a no-op.
func (d *drawer) pick(match func(*machine) bool) *machine {
	if list := d.all(match); len(list) > 0 {
		return oneOf(d, list...)
	}
	return d.machine(nobody)
}

// nobody is the number of a machine that never joins.
const nobody = 249

func (d *drawer) next() int {
	d.serial++
	return d.serial
}

func (d *drawer) step(s schedule.Step) bool {
	if s.At == nobody {
		return false
	}
	before := len(d.result.Trace)
	s.Hurry = s.Hurry || d.chance(8) && !slices.Contains(immediate, s.Op)
	ok := d.do(s)
	d.budget -= len(d.result.Trace) - before
	return ok
}

func (d *drawer) on(m *machine, op schedule.Op) bool {
	return d.step(schedule.Step{Op: op, At: m.number})
}

func (d *drawer) good(m *machine) bool {
	return m.joined() && !m.destroyed && !m.ephemeral && d.oracle.InGoodStanding(time.Now(), m.number)
}

func (d *drawer) issuer() *machine { return d.pick((*machine).issues) }

// other returns a member in good standing besides m; mostly one that is no issuer.
func (d *drawer) other(m *machine) *machine {
	anyRole := d.chance(3)
	return d.pick(func(o *machine) bool { return o != m && d.good(o) && (anyRole || !o.status.Issuer) })
}

// Commands.

func (d *drawer) command() { d.one(d.commands) }

// prefix returns a new prefix, one that was freed, or one that may be in use.
func (d *drawer) prefix() int {
	switch {
	case len(d.freed) > 0 && d.chance(2):
		return oneOf(d, d.freed...)
	case d.chance(6):
		return d.prefixOf(d.pick(d.good))
	}
	return d.next()
}

func (d *drawer) prefixOf(m *machine) int {
	if len(m.status.Granted) == 0 {
		return d.next()
	}
	a := oneOf(d, m.status.Granted...).Addr().As4()
	return int(a[1])<<8 | int(a[2])
}

func (d *drawer) siteOf(m *machine) int {
	for site := range d.serial + 1 {
		if schedule.SiteName(site) == m.name {
			return site
		}
	}
	return d.next()
}

func (d *drawer) admit() { d.admitAs(d.issuer(), d.next(), d.prefix()) }

func (d *drawer) admitAs(at *machine, site, prefix int) {
	t := d.next()
	if d.step(schedule.Step{Op: schedule.Ticket, At: at.number, Ticket: t, Site: site, Prefix: prefix, Hurry: true}) {
		d.joinWith(t, !d.chance(8))
	}
}

// joinWith joins a new machine, repeats that once after an error, and starts it.
func (d *drawer) joinWith(t int, start bool) *machine {
	n := 1
	for d.machines[n] != nil {
		n++
	}
	s := schedule.Step{Op: schedule.Join, At: n, Ticket: t, Hurry: start}
	if d.chance(10) {
		d.step(schedule.Step{Op: oneOf(d, schedule.CrashAt, schedule.FailWrite), At: n, Write: 1 + d.rand.IntN(8)})
	}
	ok := d.step(s) || (!slices.Contains(d.used, t) || d.chance(4)) && d.step(s)
	d.machine(n).disk.arm("", 0)
	if !slices.Contains(d.used, t) {
		d.used = append(d.used, t)
	}
	if ok && (start || d.tickets[t].ephemeral) {
		d.makeRoom()
		d.on(d.machine(n), schedule.Start)
	}
	return d.machine(n)
}

// makeRoom stops a gateway if too many run.
func (d *drawer) makeRoom() {
	if len(d.all((*machine).runs)) < maxRunning {
		return
	}
	if !d.on(d.pick(func(m *machine) bool { return m.runs() && !d.good(m) }), schedule.Stop) {
		d.on(d.pick(func(m *machine) bool { return m.runs() && !m.issues() }), schedule.Stop)
	}
}

func (d *drawer) replace() {
	at := d.issuer()
	if old := d.other(at); old.joined() {
		if d.chance(2) {
			d.on(old, schedule.Crash)
		}
		d.admitAs(at, d.siteOf(old), d.prefixOf(old))
	}
}

func (d *drawer) removeOne() {
	at := d.issuer()
	of := d.other(at)
	prefix := d.prefixOf(of)
	if d.step(schedule.Step{Op: schedule.Remove, At: at.number, Of: of.number}) {
		if d.freed = append(d.freed, prefix); d.chance(4) {
			d.admitAs(at, d.siteOf(of), prefix)
		}
	}
}

func (d *drawer) leaveOne() { d.on(d.other(d.issuer()), schedule.Leave) }

func (d *drawer) widen() {
	d.step(schedule.Step{Op: schedule.Widen, At: d.issuer().number, Of: d.pick(d.good).number, Prefix: d.prefix()})
}

// handOver takes a prefix from one member, and mostly gives it to another.
func (d *drawer) handOver() {
	from := d.pick(d.good)
	prefix := d.prefixOf(from)
	if !d.step(schedule.Step{Op: schedule.Narrow, At: d.issuer().number, Of: from.number, Prefix: prefix}) {
		return
	}
	if d.freed = append(d.freed, prefix); !d.chance(4) {
		d.step(schedule.Step{Op: schedule.Widen, At: d.issuer().number, Of: d.other(from).number, Prefix: prefix})
	}
}

func (d *drawer) appoint() {
	of := d.pick(func(m *machine) bool { return m.runs() && !m.issues() && d.good(m) })
	for _, at := range d.all((*machine).issues) { // one of them may have the root CA key
		if d.step(schedule.Step{Op: schedule.Appoint, At: at.number, Of: of.number}) {
			return
		}
	}
}

func (d *drawer) rotate() {
	d.on(d.pick(func(m *machine) bool { return m.runs() && !m.ephemeral }), schedule.Rotate)
}

func (d *drawer) recoverRoot() {
	rotation := d.chance(2)
	at := d.pick(func(m *machine) bool { return m.runs() && d.good(m) && (m.issues() || !rotation) })
	s := schedule.Step{Op: schedule.Recover, At: at.number, KeepIssuers: rotation, Stolen: !rotation && d.chance(3)}
	if of := d.other(at); !rotation && of.joined() && d.chance(2) {
		s.Without = []int{of.number}
	}
	d.step(s)
}

// leak makes a ticket that is left open for now, or cancels one.
func (d *drawer) leak() {
	at, t := d.issuer(), d.next()
	if d.step(schedule.Step{Op: schedule.Ticket, At: at.number, Ticket: t, Site: d.next(), Prefix: d.prefix()}) {
		d.used = append(d.used, t)
		d.nested(d.rand.IntN(2))
		d.step(schedule.Step{Op: schedule.Cancel, At: at.number, Ticket: t})
	}
}

// reuse presents one of the last tickets again.
func (d *drawer) reuse() {
	if n := len(d.used); n > 0 {
		if t := d.used[n-1-d.rand.IntN(min(n, 2))]; d.tickets[t].issuer.runs() {
			d.joinWith(t, d.chance(2))
		}
	}
}

// pool joins members with one ticket, once more than it allows at most.
func (d *drawer) pool() {
	at, t := d.issuer(), d.next()
	s := schedule.Step{Op: schedule.Pool, At: at.number, Ticket: t, Site: d.next(), Prefix: d.next(), Uses: 2 + d.rand.IntN(2), Ephemeral: !d.chance(4)}
	if s.Leaf = s.Ephemeral && t%2 == 0; !d.step(s) {
		return
	}
	for range 1 + d.rand.IntN(s.Uses+1) {
		m := d.joinWith(t, d.chance(2))
		switch d.rand.IntN(6) {
		case 0, 1:
			d.on(m, schedule.Stop)
		case 2:
			d.on(m, schedule.Crash)
		case 3:
			d.nested(1)
		}
	}
	if d.chance(3) {
		d.step(schedule.Step{Op: schedule.Cancel, At: at.number, Ticket: t})
	}
	if s.Ephemeral && d.chance(3) {
		d.step(schedule.Step{Op: schedule.Wait, For: 11 * time.Minute})
	}
}

// Episodes.

// nested runs n commands or further episodes.
func (d *drawer) nested(n int) {
	d.depth++
	defer func() { d.depth-- }()
	for range n {
		switch {
		case d.budget <= 0 || d.depth > 3:
		case d.chance(4):
			d.one(d.episodes)
		default:
			d.command()
		}
	}
}

// victim is a running machine; mostly an issuer.
func (d *drawer) victim() *machine {
	anyRole := d.chance(2)
	return d.pick(func(m *machine) bool { return m.runs() && (anyRole || m.issues()) })
}

func (d *drawer) diskFault() {
	m, t := d.victim(), d.next()
	// A ticket is made first, so that the fault can hit its use.
	joins := m.issues() && d.chance(3) && d.step(schedule.Step{Op: schedule.Ticket, At: m.number, Ticket: t, Site: d.next(), Prefix: d.prefix()})
	s := schedule.Step{Op: oneOf(d, schedule.CrashAt, schedule.FailWrite, schedule.FillDisk), At: m.number, Write: 1}
	for s.Write < 16 && !d.chance(2+s.Write/2) {
		s.Write++
	}
	if !d.step(s) {
		return
	}
	switch {
	case joins:
		d.joinWith(t, d.chance(3))
	case d.chance(6):
		d.idle()
	default:
		oneOf(d, d.removeOne, d.recoverRoot, d.command, func() { d.nested(1) })()
	}
	if d.chance(2) {
		d.on(m, schedule.FreeDisk)
	}
	if !d.chance(4) {
		d.on(m, oneOf(d, schedule.Crash, schedule.Crash, schedule.Stop))
	}
	if d.chance(4) { // it starts with nothing but its disk
		d.step(schedule.Step{Op: schedule.Partition, Side: []int{m.number}, Hurry: true})
		defer d.step(schedule.Step{Op: schedule.Heal})
	}
	d.step(schedule.Step{Op: schedule.FreeDisk, At: m.number, Hurry: true})
	if d.on(m, schedule.Start); joins {
		d.reuse()
	}
}

func (d *drawer) rollBack() {
	m, b, t := d.victim(), d.next(), d.next()
	open := m.issues() && d.chance(3) && d.step(schedule.Step{Op: schedule.Ticket, At: m.number, Ticket: t, Site: d.next(), Prefix: d.prefix()})
	d.step(schedule.Step{Op: schedule.Backup, At: m.number, Backup: b})
	switch {
	case open && d.chance(2):
		d.joinWith(t, true)
	case open:
		d.used = append(d.used, t)
		d.step(schedule.Step{Op: schedule.Cancel, At: m.number, Ticket: t})
	}
	oneOf(d, d.handOver, d.rotate, d.replace, d.removeOne, d.command)()
	if d.nested(d.rand.IntN(2)); d.chance(4) {
		d.idle()
	}
	if d.step(schedule.Step{Op: schedule.Restore, At: m.number, Backup: b, Hurry: d.chance(3)}); open {
		d.reuse()
	}
	if d.chance(2) {
		d.idle()
	}
}

func (d *drawer) oldBackup() {
	if numbers := slices.Sorted(maps.Keys(d.backups)); len(numbers) > 0 {
		b := oneOf(d, numbers...)
		d.step(schedule.Step{Op: schedule.Restore, At: d.backups[b].of.number, Backup: b})
	}
}

// split partitions the mesh, mostly with an issuer on each side.
func (d *drawer) split() {
	if len(d.all((*machine).issues)) == 1 && !d.chance(3) {
		d.appoint()
	}
	s, apart := schedule.Step{Op: schedule.Partition}, d.issuer()
	for _, m := range d.all((*machine).runs) {
		if m == apart || !m.issues() && d.chance(2) {
			s.Side = append(s.Side, m.number)
		}
	}
	if d.step(s); d.chance(2) {
		d.removeOne()
	}
	if d.chance(4) {
		d.recoverRoot()
	}
	if d.nested(d.rand.IntN(3)); d.chance(2) {
		d.idle()
	}
	d.step(schedule.Step{Op: schedule.Heal})
}

func (d *drawer) absence() {
	m := d.pick((*machine).runs)
	d.on(m, oneOf(d, schedule.Stop, schedule.Crash))
	d.nested(d.rand.IntN(3))
	if d.chance(2) {
		d.idle()
	} else {
		d.longPause()
	}
	d.on(m, schedule.Start)
}

func (d *drawer) wrongClock() {
	m := d.victim()
	const year = 365 * schedule.Day
	if d.step(schedule.Step{Op: schedule.Clock, At: m.number, For: oneOf(d, 50*time.Minute, -50*time.Minute, 3*schedule.Day, -3*schedule.Day, 40*schedule.Day, -40*schedule.Day, 2*year, -30*year)}) {
		if d.chance(3) {
			d.on(m, schedule.Stop)
			d.on(m, schedule.Start)
		}
		d.nested(d.rand.IntN(3))
		d.step(schedule.Step{Op: schedule.Clock, At: m.number})
	}
}

func (d *drawer) idle() {
	if d.chance(30) { // longer than any tombstone is kept; it costs as much as all other steps
		d.step(schedule.Step{Op: schedule.Wait, For: 500 * schedule.Day})
		return
	}
	d.step(schedule.Step{Op: schedule.Wait, For: oneOf[time.Duration](d, 3, 16, 20, 35, 40, 50) * schedule.Day})
}

func (d *drawer) longPause() {
	d.step(schedule.Step{Op: schedule.Pause, For: oneOf[time.Duration](d, 10, 17, 35, 90, 200, 330) * schedule.Day})
}

func (d *drawer) lose() { d.on(d.victim(), schedule.Destroy) }

// repair is what an operator does between episodes to keep the mesh alive.
func (d *drawer) repair() {
	working := func(m *machine) bool { return m.runs() && d.good(m) }
	if d.chance(2) && len(d.all((*machine).runs)) < maxRunning {
		d.on(d.pick((*machine).stopped), schedule.Start) // also one that was removed long ago
	}
	if len(d.all(func(m *machine) bool { return working(m) && m.issues() })) == 0 {
		d.on(d.pick(func(m *machine) bool { return m.stopped() && d.good(m) && m.status.Issuer }), schedule.Start)
	}
	if len(d.all(func(m *machine) bool { return working(m) && m.issues() })) == 0 {
		d.step(schedule.Step{Op: schedule.Recover, At: d.pick(working).number})
	}
	if len(d.all(working)) < 3 {
		d.admit()
	}
}

// finish lets at least two years pass in all, and then starts every machine that still exists.
func (d *drawer) finish() {
	for time.Since(d.began) < 2*365*schedule.Day && d.oracle.Violation() == nil {
		d.step(schedule.Step{Op: schedule.Pause, For: 330 * schedule.Day})
		d.repair()
	}
	for _, m := range d.all((*machine).stopped) {
		d.makeRoom()
		d.on(m, schedule.Start)
	}
	d.do(schedule.Step{Op: schedule.Wait, For: 16 * schedule.Day})
}
