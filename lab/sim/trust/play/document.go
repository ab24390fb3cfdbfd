package play

import (
	"context"
	"time"

	"github.com/planetmesh/planetmesh/lab/sim/trust/schedule"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// apply signs a document with a new ACL, and with all issuers as its signers.
func (w *world) apply(m *machine) error {
	return w.signACL(m, applyDocument)
}

// applyDocument applies a document that imports the range of the second organisation.
func applyDocument(ctx context.Context, g *core.Mesh, acl string) error {
	document, err := g.Trust().Document(ctx)
	if err != nil {
		return err
	}
	document.ACL = acl
	document.Imports = []core.Import{{Prefix: schedule.Prefix(schedule.PartnerPrefix)}}
	for _, name := range g.Status().Self.Issuers {
		document.Issuers = append(document.Issuers, core.Signer{Gateway: name})
	}
	file := core.OrganisationFile{Document: document}
	plan, err := g.Trust().PlanFile(ctx, file, core.FileOptions{})
	if err != nil {
		return err
	}
	_, err = g.Trust().ApplyFile(ctx, file, core.FileOptions{Reviewed: plan.ID})
	return err
}

// revokeIssuer is meshd remove --stolen for an issuer whose machine is gone.
func (w *world) revokeIssuer(m, of *machine) error {
	w.crash(of)
	of.destroyed = true
	err := w.command(m, func(ctx context.Context, g *core.Mesh) error {
		return g.Trust().RevokeIssuer(ctx, of.name)
	})
	if err != nil {
		w.oracle.Removed(time.Now(), m.number, of.number, nil, false)
		return err
	}
	w.oracle.KeyRevoked(m.number, of.number)
	return w.remove(m, of)
}

// The steps below are drawn only in the seeds that have a document.

func (d *drawer) applyDocument() { d.on(d.issuer(), schedule.Apply) }

// depart revokes one of several issuers. A member may be off meanwhile, or be restored from before.
func (d *drawer) depart() {
	if len(d.all((*machine).issues)) < 2 {
		d.appoint()
	}
	at := d.issuer()
	of := d.pick(func(m *machine) bool { return m != at && m.issues() })
	member := d.other(at)
	backup := d.next()
	d.step(schedule.Step{Op: schedule.Backup, At: member.number, Backup: backup})
	d.on(of, schedule.Apply)
	if d.chance(2) {
		d.on(member, schedule.Stop)
	}
	d.step(schedule.Step{Op: schedule.RevokeIssuer, At: at.number, Of: of.number})
	d.nested(d.rand.IntN(2))
	if d.chance(2) {
		d.step(schedule.Step{Op: schedule.Restore, At: member.number, Backup: backup})
	}
	d.on(member, schedule.Start)
}
