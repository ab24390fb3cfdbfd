package play

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/lab/sim/trust/oracle"
	"github.com/planetmesh/planetmesh/lab/sim/trust/schedule"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// delegate admits the second organisation, on the side of the partition where the issuer is.
func (w *world) delegate(at *machine) error {
	prefixes, partner := []netip.Prefix{schedule.Prefix(schedule.PartnerPrefix)}, w.machine(schedule.Partner)
	partner.part = at.part
	w.repartition()
	var id oracle.Identity
	err := w.command(at, func(ctx context.Context, g *core.Mesh) error {
		t, err := g.Ticket(core.TicketRequest{Site: "partner", SitePrefix: "partner-", Prefixes: prefixes, TTL: schedule.Day})
		if err == nil {
			id, err = w.enrol(ctx, partner, t, core.FirstGateway{Gateway: "partner-gw", Site: "partner-main", Prefixes: prefixes})
		}
		return err
	})
	if id.Name != "" {
		partner.name = id.Name
		w.oracle.Delegated(at.number, id, err == nil)
		w.startPartner()
	}
	return err
}

// setACL signs new rules. An issuer that lacks the current policy does not know the imports, so its operator applies the file.
func (w *world) setACL(m *machine) error {
	return w.signACL(m, func(ctx context.Context, g *core.Mesh, text string) error {
		if g.Trust().Policy().Missing != "" {
			return applyDocument(ctx, g, text)
		}
		return g.Trust().SetPolicy(text)
	})
}

// signACL signs an ACL whose text no other ACL has.
func (w *world) signACL(m *machine, sign func(ctx context.Context, g *core.Mesh, text string) error) error {
	text := fmt.Sprintf("deny from any to any tcp %d\n", 1+len(w.result.Trace))
	w.oracle.Signs(m.number, text)
	err := w.command(m, func(ctx context.Context, g *core.Mesh) error { return sign(ctx, g, text) })
	if err == nil {
		w.observe()
		w.oracle.Signed(m.number, text)
	}
	return err
}

// preparePartner is prepare for the running gateway of the second organisation.
func (w *world) preparePartner(m *machine, s schedule.Step) func() error {
	switch {
	case s.Op == schedule.SetACL:
		return func() error { return w.setACL(m) }
	case s.Op == schedule.Backup:
		return func() error {
			w.backups[s.Backup] = backup{of: m, files: m.disk.snapshot()}
			return nil
		}
	case s.Op == schedule.Restore && w.backups[s.Backup].of == m:
		return func() error {
			w.stopPartner()
			m.disk.restore(w.backups[s.Backup].files)
			w.startPartner()
			return nil
		}
	}
	return nil
}

// startPartner starts the gateway if it can start. Its membership is not the oracle's concern.
func (w *world) startPartner() {
	if m := w.machines[schedule.Partner]; m != nil && m.stopped() {
		m.gateway, _ = w.open(m)
	}
}

func (w *world) stopPartner() {
	if m := w.machines[schedule.Partner]; m != nil && m.runs() {
		_ = m.gateway.Close() // its disk has no faults
		m.gateway = nil
		w.oracle.ObservePartner(nil)
	}
}

func (w *world) observePartner() {
	if m := w.machines[schedule.Partner]; m != nil && m.runs() {
		m.status = statusOf(m.gateway)
		w.oracle.ObservePartner(new(m.view()))
	}
}

// The steps below are drawn only in the seeds that have organisations.

// admitPartner delegates a range while another issuer, out of reach, may grant that range to a member of the founder.
func (d *drawer) admitPartner() {
	root := d.machine(0)
	if d.chance(2) {
		d.appoint()
		d.step(schedule.Step{Op: schedule.Partition, Side: []int{root.number}})
	}
	d.on(root, schedule.Delegate)
	d.grantPartnersRange()
	d.step(schedule.Step{Op: schedule.Heal})
}

func (d *drawer) grantPartnersRange() {
	for _, at := range d.all((*machine).issues) {
		d.step(schedule.Step{Op: schedule.Widen, At: at.number, Of: d.pick(d.good).number, Prefix: schedule.PartnerPrefix})
	}
}

func (d *drawer) changeACL() {
	d.on(oneOf(d, d.issuer(), d.issuer(), d.machine(schedule.Partner)), schedule.SetACL)
}

// restoreOlderACL restores a gateway from before a change of its ACL.
func (d *drawer) restoreOlderACL() {
	m, at, b := d.victim(), d.issuer(), d.next()
	if d.chance(2) {
		m, at = d.machine(schedule.Partner), d.machine(schedule.Partner)
	}
	d.step(schedule.Step{Op: schedule.Backup, At: m.number, Backup: b})
	d.on(at, schedule.SetACL)
	if d.nested(d.rand.IntN(2)); d.chance(4) {
		d.idle()
	}
	d.step(schedule.Step{Op: schedule.Restore, At: m.number, Backup: b})
}
