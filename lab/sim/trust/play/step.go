package play

import (
	"bytes"
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/lab/sim/trust/release"
	"github.com/planetmesh/planetmesh/lab/sim/trust/schedule"
)

// commandTimeout bounds a command, in virtual time.
const commandTimeout = 12 * time.Second

// prepare returns the function that runs a step; nil if the step does not apply.
func (w *world) prepare(s schedule.Step) func() error {
	m, of, t := w.machine(s.At), w.machine(s.Of), w.tickets[s.Ticket]
	when := func(applies bool, run func() error) func() error {
		if !applies || m.destroyed && !slices.Contains([]schedule.Op{schedule.Partition, schedule.Heal, schedule.Wait, schedule.Pause}, s.Op) {
			return nil
		}
		return run
	}
	always := func(applies bool, run func()) func() error {
		return when(applies, func() error { run(); return nil })
	}
	if s.At == schedule.Partner {
		return when(m.runs(), w.preparePartner(m, s))
	}
	switch s.Op {
	case schedule.Delegate:
		return when(m.issues() && !m.previous && !w.machine(schedule.Partner).joined(), func() error { return w.delegate(m) })
	case schedule.SetACL:
		return when(m.issues(), func() error { return w.setACL(m) })
	case schedule.Apply:
		return when(m.issues() && !m.previous, func() error { return w.apply(m) })
	case schedule.RevokeIssuer:
		applies := m != of && m.issues() && of.issues() && !m.previous && w.oracle.HasHeardAll(m.number, of.number)
		return when(applies, func() error { return w.revokeIssuer(m, of) })
	case schedule.Ticket, schedule.Pool:
		return when(m.issues() && t == nil && (s.Op == schedule.Ticket || !m.previous), func() error { return w.makeTicket(m, s) })
	case schedule.Cancel:
		return when(t != nil && t.issuer == m && m.issues(), func() error { return w.cancel(m, s.Ticket) })
	case schedule.Join:
		return when(t != nil && !m.joined() && !(s.Previous && t.ephemeral), func() error { return w.join(m, s) })
	case schedule.Remove:
		return when(m.issues() && of.joined() && !of.ephemeral, func() error { return w.remove(m, of) })
	case schedule.Widen, schedule.Narrow:
		return when(m.issues() && of.joined() && !of.ephemeral, func() error { return w.changeGrant(m, of, s) })
	case schedule.Leave:
		return when(m.runs(), func() error { return w.leave(m) })
	case schedule.Appoint:
		return when(m.issues() && of.joined(), func() error {
			return w.command(m, func(ctx context.Context, g release.Gateway) error { return g.AddIssuer(ctx, of.name) })
		})
	case schedule.Rotate:
		return when(m.runs(), func() error {
			w.oracle.Rotates(m.number)
			err := w.command(m, func(ctx context.Context, g release.Gateway) error { return g.Rotate(ctx) })
			if err == nil {
				w.oracle.Rotated(m.number)
			}
			return err
		})
	case schedule.Recover:
		known := !slices.ContainsFunc(s.Without, func(n int) bool { return !w.machine(n).joined() })
		return when(m.runs() && !m.ephemeral && known && m.clock.Load() == 0, func() error { return w.recover(m, s) })
	case schedule.Start:
		return when(m.stopped(), func() error { return w.start(m) })
	case schedule.Stop:
		return always(m.runs(), func() { w.stop(m); m.destroyed = m.ephemeral })
	case schedule.Crash:
		return always(m.runs(), func() { w.crash(m); m.destroyed = m.ephemeral })
	case schedule.Destroy:
		return always(m.joined(), func() { w.crash(m); m.destroyed = true })
	case schedule.Upgrade:
		return when(m.previous && m.joined(), func() error { w.stop(m); m.previous = false; return w.start(m) })
	case schedule.Backup:
		return always(m.joined() && !m.ephemeral, func() { w.backups[s.Backup] = backup{m, m.disk.snapshot(), w.oracle.Backup(m.number)} })
	case schedule.Partition, schedule.Heal:
		return always(true, func() { w.partition(s.Side) })
	case schedule.Wait:
		return always(true, func() { w.wait(s.For) })
	case schedule.Pause:
		return always(true, func() { w.pause(s.For) })
	}
	// The previous release has known defects under the faults below, so its machines do not get them.
	switch s.Op {
	case schedule.Restore:
		return when(w.backups[s.Backup].of == m && !m.previous, func() error { return w.restore(m, w.backups[s.Backup]) })
	case schedule.CrashAt, schedule.FailWrite, schedule.FillDisk:
		return always(!m.previous, func() { m.disk.arm(s.Op, s.Write) })
	case schedule.FreeDisk:
		return always(!m.previous, func() { m.disk.arm("", 0) })
	case schedule.Clock:
		return always(!m.previous && m.clock.Load() != int64(s.For), func() { m.clock.Store(int64(s.For)) })
	}
	return nil
}

// command runs a command on a machine. If the machine crashes meanwhile, the operator sees no result.
func (w *world) command(m *machine, run func(context.Context, release.Gateway) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	err := run(ctx, m.gateway)
	if w.reap(); !m.runs() {
		return errCrashed
	}
	return err
}

func (w *world) makeTicket(m *machine, s schedule.Step) error {
	name := schedule.SiteName(s.Site)
	req := release.TicketRequest{Site: name, Gateway: name, Prefixes: []netip.Prefix{schedule.Prefix(s.Prefix)}, TTL: 20 * schedule.Day}
	if s.Op == schedule.Pool {
		req.Prefixes, req.Pool, req.Uses, req.Ephemeral, req.Leaf = nil, schedule.Prefix(s.Prefix), s.Uses, s.Ephemeral, s.Leaf
	}
	t := &ticket{issuer: m, ephemeral: s.Ephemeral}
	err := w.command(m, func(_ context.Context, g release.Gateway) (err error) {
		t.Ticket, err = g.Ticket(req)
		return err
	})
	if err == nil {
		w.tickets[s.Ticket] = t
		w.oracle.TicketMade(m.number, s.Ticket, req, t.Expiry)
	}
	return err
}

func (w *world) cancel(m *machine, number int) error {
	err := w.command(m, func(_ context.Context, g release.Gateway) error { return g.Cancel(w.tickets[number].ID) })
	w.oracle.Cancelled(m.number, number, err == nil)
	return err
}

// join enrols a machine, on the side of the partition where the ticket's issuer is. It does not start it.
func (w *world) join(m *machine, s schedule.Step) error {
	t := w.tickets[s.Ticket]
	if len(m.disk.snapshot()) == 0 {
		w.install(m, s.Previous)
	}
	m.part = t.issuer.part
	w.repartition()
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	id, err := m.release().Join(ctx, w.host(m), t.Text, release.Identity{})
	if w.reap(); err != nil {
		return err
	}
	m.name, m.ephemeral = id.Name, t.ephemeral
	w.oracle.Joined(time.Now(), m.number, w.admitter(m, t).number, s.Ticket, id)
	return nil
}

// admitter returns the issuer that has certified a new machine. Any issuer redeems a reusable ephemeral ticket.
func (w *world) admitter(m *machine, t *ticket) *machine {
	delegation := m.disk.snapshot()["delegation"]
	for _, other := range w.machines {
		if t.ephemeral && other.gateway != nil && bytes.Equal(other.disk.snapshot()["issuer.delegation"], delegation) {
			return other
		}
	}
	return t.issuer
}

func (w *world) remove(m, of *machine) error {
	var gateways, tickets []string
	err := w.command(m, func(_ context.Context, g release.Gateway) (err error) {
		gateways, tickets, err = g.Remove(of.name)
		return err
	})
	w.oracle.Removed(time.Now(), m.number, of.number, gateways, err == nil)
	for number, t := range w.tickets {
		if slices.Contains(tickets, t.ID) {
			w.oracle.Cancelled(m.number, number, err == nil)
		}
	}
	return err
}

func (w *world) changeGrant(m, of *machine, s schedule.Step) error {
	p := schedule.Prefix(s.Prefix)
	if s.Op == schedule.Narrow {
		err := w.command(m, func(ctx context.Context, g release.Gateway) error { return g.Narrow(ctx, of.name, p) })
		w.oracle.Narrowed(m.number, of.number, p, err == nil)
		return err
	}
	err := w.command(m, func(ctx context.Context, g release.Gateway) error { return g.Widen(ctx, of.name, p) })
	w.oracle.Widened(time.Now(), m.number, of.number, p, err == nil)
	return err
}

func (w *world) leave(m *machine) error {
	err := w.command(m, func(ctx context.Context, g release.Gateway) error { return g.Leave(ctx) })
	w.oracle.Left(time.Now(), m.number, err == nil)
	return err
}

// recover replaces the root CA key. After an error the operator repairs the disk, restarts the gateway, and finds
// out whether the new secret is the valid one: a second recovery with the old one would split the mesh.
func (w *world) recover(m *machine, s schedule.Step) error {
	req := release.RecoverRequest{Secret: w.secret, Next: m.release().NewRecoverySecret(), Stolen: s.Stolen, KeepIssuers: s.KeepIssuers}
	for _, n := range s.Without {
		req.Without = append(req.Without, w.machine(n).name)
	}
	var plan, done release.Recovery
	attempt := func(req release.RecoverRequest, r *release.Recovery) error {
		return w.command(m, func(ctx context.Context, g release.Gateway) (err error) {
			*r, err = g.Recover(ctx, req)
			return err
		})
	}
	if err := attempt(req, &plan); err != nil {
		return err
	}
	req.Plan = plan.Plan
	err := attempt(req, &done)
	if plan.Behind = done.Behind; err != nil {
		w.crash(m)
		m.disk.arm("", 0)
		if failed := w.start(m); failed != nil || attempt(release.RecoverRequest{Secret: req.Next}, &done) != nil {
			return cmp.Or(failed, err)
		}
		for _, other := range w.all((*machine).joined) {
			plan.Behind = append(plan.Behind, other.name)
		}
	}
	w.secret = req.Next
	w.oracle.Recovered(time.Now(), m.number, plan, s.Without, s.Stolen)
	return err
}

func (w *world) restore(m *machine, b backup) error {
	w.crash(m)
	m.disk.restore(b.files)
	w.oracle.Restored(m.number, b.known)
	return w.start(m)
}

func (w *world) partition(side []int) {
	for _, m := range w.machines {
		if m.part = 0; slices.Contains(side, m.number) {
			m.part = 1
		}
	}
	w.repartition()
	w.oracle.Repartitioned()
}
