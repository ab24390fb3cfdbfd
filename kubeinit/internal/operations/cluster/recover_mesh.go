package cluster

import (
	"context"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// convergeMesh brings the mesh to the state of the inventory, before the cluster is planned. from is the backup that is
// being restored, or nil. The order is:
//
//  1. Give the members their new addresses.
//  2. Revoke the members that have left the inventory and, in a restore, the control planes that do not return.
//  3. Add the new hosts.
//  4. Replace the root CA with the help of the recovery secret, if its key is lost or a worker is an issuer.
//  5. Delete the replaced keys of such a worker.
//
// The hosts join before the root CA is replaced, so that a new control plane can get the new key. The exception is a mesh
// without an issuer: no host can join it, so its root CA is replaced before the control planes are revoked and hosts join.
// If only a worker could create that root CA, a control plane replaces it again after the join.
func (a *Apply) convergeMesh(ctx context.Context, s *session, from *backup.Backup) error {
	if err := a.reconnect(ctx, s, s.inspectMesh(ctx)); err != nil {
		return err
	}
	if err := a.revokeUnlisted(ctx, s); err != nil { // before the join, which may need the address
		return err
	}
	state := s.inspectMesh(ctx)
	// An interrupted recovery may have left a new secret on a host.
	if err := state.CollectSecrets(ctx, s.addRecoverySecret); err != nil {
		return err
	}
	secrets, err := a.confirmNewRoot(ctx, s, state, from)
	if err != nil {
		return err
	}
	var lost []*inventory.Host
	meshdAnswers := !state.Expiry().IsZero()
	if from != nil && meshdAnswers {
		lost = lostMembers(s.inv, from.Decisions)
	}
	if err := a.confirmRevocation(ctx, s, lost); err != nil {
		return err
	}
	noIssuer := len(state.Issuers()) == 0
	if noIssuer {
		if err := s.replaceRoot(ctx, state, secrets); err != nil {
			return err
		}
	}
	if len(lost) > 0 {
		if err := mesh.RevokeMembers(ctx, s.inv, s.hosts, lost); err != nil { // a failure must not stop a restore
			s.warn(fmt.Sprintf("%v; on an issuer, meshd remove NAME revokes a former control plane", err))
		}
	}
	if err := a.joinMesh(ctx, s); err != nil {
		if noIssuer { // the likely cause
			s.warnOfRoot(s.inspectMesh(ctx))
		}
		return err
	}
	return a.convergeRoot(ctx, s, state, secrets, from)
}

// convergeRoot does the last two steps of convergeMesh. before is the mesh before the hosts joined, and secrets is the result of
// confirmNewRoot for that state.
func (a *Apply) convergeRoot(ctx context.Context, s *session, before mesh.State, secrets []string, from *backup.Backup) (err error) {
	hadNoIssuer := len(before.Issuers()) == 0
	joined := s.inspectMesh(ctx)
	switch {
	case before.NewRootHost() == "": // the user has not been asked yet
		// A loss of the root CA key that was not proven before may be proven now, because joinMesh starts a meshd that was stopped.
		if secrets, err = a.confirmNewRoot(ctx, s, joined, from); err != nil {
			return err
		}
	case hadNoIssuer && len(joined.WorkerIssuers()) == 0:
		secrets = nil // a control plane has created the root CA before the join
	case hadNoIssuer && len(secrets) > 0:
		secrets = s.readRecoverySecrets(joined.Name()) // the worker has used up a secret, and the file has the next one
	}
	if err := s.replaceRoot(ctx, joined, secrets); err != nil {
		return err
	}
	if len(secrets) > 0 {
		joined = s.inspectMesh(ctx)
	}
	s.warnOfRoot(joined)
	if a.isRestricted() {
		return nil
	}
	if err := joined.DeleteWorkerKeys(ctx); err != nil { // a failure must not stop a restore
		s.warn(fmt.Sprintf("%v; the next kubeinit apply tries again", err))
	}
	return nil
}

// isRestricted reports whether --plan or --limit restricts the run. Such a run leaves the keys of the mesh alone.
func (a *Apply) isRestricted() bool { return a.Plan != "" || len(a.Selection.Limit) > 0 }

// inspectMesh reads the state of the mesh. In a restore, the state leaves out the issuers that kubeinit does not reach.
func (s *session) inspectMesh(ctx context.Context) mesh.State {
	state := mesh.Inspect(ctx, s.inv, s.hosts)
	if s.restoring {
		return state.ForRestore()
	}
	return state
}

// lostMembers returns the control planes of a backup that were members of the mesh, and that do not return under the
// same name and address. backedUp are the decisions in the backup.
func lostMembers(inv *inventory.Inventory, backedUp *plan.Decisions) []*inventory.Host {
	var lost []*inventory.Host
	for _, name := range backedUp.ControlPlanes {
		address := backedUp.NodeAddresses[name]
		wasMember := backedUp.MemberRanges[name].IsValid()
		h := inv.Host(name)
		returns := h != nil && h.NodeIP == address
		if wasMember && !returns {
			lost = append(lost, &inventory.Host{Name: name, NodeIP: address})
		}
	}
	return lost
}

// confirmRevocation asks for consent to free the names and addresses of lost members.
func (a *Apply) confirmRevocation(ctx context.Context, s *session, lost []*inventory.Host) error {
	if len(lost) == 0 {
		return nil
	}
	return s.confirmDestructive(ctx, phase.Plan{}, func() error {
		for _, h := range lost {
			s.warn(fmt.Sprintf("will be lost: the membership of the former control plane %s (%v) in the mesh", h.Name, h.NodeIP))
		}
		return s.console.confirmUnless(a.Yes, "Revoke the former control planes?")
	})
}

// confirmNewRoot asks for consent to replace the root CA, and returns the recovery secrets if this run replaces the CA.
// A missing secret is only a warning, because it must not stop a restore.
func (a *Apply) confirmNewRoot(ctx context.Context, s *session, state mesh.State, from *backup.Backup) ([]string, error) {
	if state.NewRootHost() == "" {
		return nil, nil
	}
	secrets := s.readRecoverySecrets(state.Name())
	if from != nil {
		secrets = slices.Concat(from.MeshSecrets, secrets)
	}
	if len(secrets) == 0 || a.isRestricted() {
		return nil, nil
	}
	return secrets, s.confirmDestructive(ctx, phase.Plan{}, func() error {
		s.warn(state.NewRootReason() + "; will be lost: the present recovery secret, unused tickets and invitations, " +
			"and the role of each issuer that kubeinit does not appoint again")
		return s.console.confirmUnless(a.Yes, "Replace the root CA of the mesh?")
	})
}

// replaceRoot replaces the root CA with the secrets of confirmNewRoot, and stores the next recovery secret. It does
// nothing if that is not necessary, or if there are no secrets. An outdated secret is only a warning.
func (s *session) replaceRoot(ctx context.Context, state mesh.State, secrets []string) error {
	name := state.NewRootHost() // the host that creates the new root CA
	if name == "" || len(secrets) == 0 {
		return nil
	}
	if err := state.Recover(ctx, name, secrets); err != nil {
		s.warn(err.Error())
	}
	return state.CollectSecrets(ctx, s.addRecoverySecret)
}

// warnOfRoot warns if the mesh needs a new root CA, in a run that does not replace the root CA.
func (s *session) warnOfRoot(state mesh.State) {
	reason := state.NewRootReason()
	switch {
	case state.NewRootHost() != "":
		s.warn(reason + "; kubeinit apply replaces the root CA if it has neither --limit nor --plan, and finds the current secret in " +
			recoveryFile(s.file, state.Name()))
	case reason != "":
		s.warn(reason + "; kubeinit apply replaces the root CA when " + mesh.DismissalNeeds)
	}
}
