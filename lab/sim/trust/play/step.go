package play

import (
	"bytes"
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/lab/sim/trust/oracle"
	"github.com/planetmesh/planetmesh/lab/sim/trust/schedule"
	"github.com/planetmesh/planetmesh/overlay/core"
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
		return when(m.issues() && !w.machine(schedule.Partner).joined(), func() error { return w.delegate(m) })
	case schedule.SetACL:
		return when(m.issues(), func() error { return w.setACL(m) })
	case schedule.Apply:
		return when(m.issues(), func() error { return w.apply(m) })
	case schedule.RevokeIssuer:
		applies := m != of && m.issues() && of.issues() && w.oracle.HasHeardAll(m.number, of.number)
		return when(applies, func() error { return w.revokeIssuer(m, of) })
	case schedule.Ticket, schedule.Pool:
		return when(m.issues() && t == nil, func() error { return w.makeTicket(m, s) })
	case schedule.Cancel:
		return when(t != nil && t.issuer == m && m.issues(), func() error { return w.cancel(m, s.Ticket) })
	case schedule.Join:
		return when(t != nil && !m.joined(), func() error { return w.join(m, s) })
	case schedule.Remove:
		return when(m.issues() && of.joined() && !of.ephemeral, func() error { return w.remove(m, of) })
	case schedule.Widen, schedule.Narrow:
		return when(m.issues() && of.joined() && !of.ephemeral, func() error { return w.changeGrant(m, of, s) })
	case schedule.Leave:
		return when(m.runs(), func() error { return w.leave(m) })
	case schedule.Appoint:
		return when(m.issues() && of.joined(), func() error {
			return w.command(m, func(ctx context.Context, g *core.Mesh) error { return g.Trust().AddIssuer(ctx, of.name) })
		})
	case schedule.Rotate:
		return when(m.runs(), func() error {
			w.oracle.Rotates(m.number)
			err := w.command(m, func(ctx context.Context, g *core.Mesh) error { return g.Trust().Rotate(ctx) })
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
	case schedule.Backup:
		return always(m.joined() && !m.ephemeral, func() { w.backups[s.Backup] = backup{m, m.disk.snapshot(), w.oracle.Backup(m.number)} })
	case schedule.Partition, schedule.Heal:
		return always(true, func() { w.partition(s.Side) })
	case schedule.Wait:
		return always(true, func() { w.wait(s.For) })
	case schedule.Pause:
		return always(true, func() { w.pause(s.For) })
	case schedule.Restore:
		return when(w.backups[s.Backup].of == m, func() error { return w.restore(m, w.backups[s.Backup]) })
	case schedule.CrashAt, schedule.FailWrite, schedule.FillDisk:
		return always(true, func() { m.disk.arm(s.Op, s.Write) })
	case schedule.FreeDisk:
		return always(true, func() { m.disk.arm("", 0) })
	case schedule.Clock:
		return always(m.clock.Load() != int64(s.For), func() { m.clock.Store(int64(s.For)) })
	}
	return nil
}

// command runs a command on a machine. If the machine crashes meanwhile, the operator sees no result.
func (w *world) command(m *machine, run func(context.Context, *core.Mesh) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	err := run(ctx, m.gateway)
	if w.reap(); !m.runs() {
		return errCrashed
	}
	return err
}

// asIssuer is command for the methods of the issuer.
func (w *world) asIssuer(m *machine, run func(context.Context, *core.Issuer) error) error {
	return w.command(m, func(ctx context.Context, g *core.Mesh) error {
		issuer, err := g.Issuer()
		if err != nil {
			return err
		}
		return run(ctx, issuer)
	})
}

func (w *world) makeTicket(m *machine, s schedule.Step) error {
	name := schedule.SiteName(s.Site)
	req := core.TicketRequest{Site: name, Gateway: name, Prefixes: []netip.Prefix{schedule.Prefix(s.Prefix)}, TTL: 20 * schedule.Day}
	if s.Op == schedule.Pool {
		req.Prefixes, req.Pool, req.Uses, req.Ephemeral, req.Leaf = nil, schedule.Prefix(s.Prefix), s.Uses, s.Ephemeral, s.Leaf
	}
	t := &ticket{issuer: m, ephemeral: s.Ephemeral}
	err := w.asIssuer(m, func(_ context.Context, issuer *core.Issuer) (err error) {
		before := issuer.Tickets()
		if t.Ticket, err = m.gateway.Ticket(req); err != nil {
			return err
		}
		for _, listed := range issuer.Tickets() {
			if listed.Site == name && !slices.ContainsFunc(before, func(b core.TicketStatus) bool { return b.ID == listed.ID }) {
				t.id = listed.ID
			}
		}
		return nil
	})
	if err == nil {
		w.tickets[s.Ticket] = t
		allows := oracle.TicketRequest{
			Site: name, Prefixes: req.Prefixes, Pool: req.Pool, Uses: req.Uses, Ephemeral: req.Ephemeral, Leaf: req.Leaf,
		}
		w.oracle.TicketMade(m.number, s.Ticket, allows, t.Expiry())
	}
	return err
}

func (w *world) cancel(m *machine, number int) error {
	err := w.asIssuer(m, func(_ context.Context, issuer *core.Issuer) error {
		_, err := issuer.Cancel(w.tickets[number].id)
		return err
	})
	w.oracle.Cancelled(m.number, number, err == nil)
	return err
}

// join enrols a machine, on the side of the partition where the ticket's issuer is. It does not start it.
func (w *world) join(m *machine, s schedule.Step) error {
	t := w.tickets[s.Ticket]
	m.part = t.issuer.part
	w.repartition()
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	id, err := w.enrol(ctx, m, t.Ticket, core.FirstGateway{})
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
	err := w.asIssuer(m, func(_ context.Context, issuer *core.Issuer) error {
		r, err := issuer.Remove(of.name)
		gateways = idsOf(r.Members)
		for _, t := range r.Tickets {
			tickets = append(tickets, t.ID)
		}
		return err
	})
	w.oracle.Removed(time.Now(), m.number, of.number, gateways, err == nil)
	for number, t := range w.tickets {
		if slices.Contains(tickets, t.id) {
			w.oracle.Cancelled(m.number, number, err == nil)
		}
	}
	return err
}

func idsOf(members []core.Member) (ids []string) {
	for _, m := range members {
		ids = append(ids, m.ID)
	}
	return ids
}

func (w *world) changeGrant(m, of *machine, s schedule.Step) error {
	p := schedule.Prefix(s.Prefix)
	if s.Op == schedule.Narrow {
		err := w.asIssuer(m, func(ctx context.Context, issuer *core.Issuer) error {
			_, err := issuer.Narrow(ctx, of.name, []netip.Prefix{p})
			return err
		})
		w.oracle.Narrowed(m.number, of.number, p, err == nil)
		return err
	}
	err := w.command(m, func(ctx context.Context, g *core.Mesh) error {
		_, err := g.WidenGrant(ctx, core.WidenRequest{Gateway: of.name, Prefixes: []netip.Prefix{p}})
		return err
	})
	w.oracle.Widened(time.Now(), m.number, of.number, p, err == nil)
	return err
}

func (w *world) leave(m *machine) error {
	err := w.command(m, func(ctx context.Context, g *core.Mesh) error { return g.Trust().Leave(ctx) })
	w.oracle.Left(time.Now(), m.number, err == nil)
	return err
}

// recover replaces the root CA key. After an error the operator repairs the disk, restarts the gateway, and finds
// out whether the new secret is the valid one: a second recovery with the old one would split the mesh.
func (w *world) recover(m *machine, s schedule.Step) error {
	req := core.RecoverRequest{Secret: w.secret, Next: core.NewRecoverySecret(), Stolen: s.Stolen, KeepIssuers: s.KeepIssuers}
	for _, n := range s.Without {
		req.Without = append(req.Without, w.machine(n).name)
	}
	var plan, done core.Recovery
	attempt := func(req core.RecoverRequest, r *core.Recovery) error {
		return w.command(m, func(ctx context.Context, g *core.Mesh) (err error) {
			*r, err = g.Trust().Recover(ctx, req)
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
		if failed := w.start(m); failed != nil || attempt(core.RecoverRequest{Secret: req.Next}, &done) != nil {
			return cmp.Or(failed, err)
		}
		for _, other := range w.all((*machine).joined) {
			plan.Behind = append(plan.Behind, other.name)
		}
	}
	w.secret = req.Next
	w.oracle.Recovered(time.Now(), m.number, oracle.Recovery{Kept: idsOf(plan.Members), Behind: plan.Behind}, s.Without, s.Stolen)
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
