package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// recoveryFile returns the path of the file with the recovery secrets of a mesh. The file is beside the inventory file.
// name is the name of the mesh, which includes the mesh's ID. Only a recovery secret can replace a lost root CA of the mesh.
func recoveryFile(inventory, name string) string {
	return filepath.Join(filepath.Dir(inventory), name+".recovery")
}

// secretLine matches a line of the recovery file that holds a secret.
var secretLine = regexp.MustCompile(`(?m)^\s*([A-Za-z0-9_-]{43})\s*$`)

// readRecoverySecrets returns the secrets of a mesh, oldest first. It warns of a file that exists and cannot be read.
func (s *session) readRecoverySecrets(name string) []string {
	text, err := os.ReadFile(recoveryFile(s.file, name))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.warn(err.Error())
	}
	var secrets []string
	for _, match := range secretLine.FindAllSubmatch(text, -1) {
		secrets = append(secrets, string(match[1]))
	}
	return secrets
}

// addRecoverySecret appends a secret to the recovery file of the named mesh. The earlier secrets stay in the file, because an
// interrupted recovery may not have used them.
func (s *session) addRecoverySecret(name, secret string) error {
	file := recoveryFile(s.file, name)
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		_, err = saveRecoverySecret(s.file, name, secret)
	} else if err == nil {
		text = fmt.Appendf(text, "\nA recovery has replaced that secret by this secret:\n\n%s\n", secret)
		err = outfile.Replace(outfile.Resolve(file), text, 0o600, func(io.Reader) error { return nil })
	}
	if err == nil {
		s.warn(file + " has the only copy of the mesh's next recovery secret; store it safely, and take a new backup")
	}
	return err
}

// meshSecretsForBackup returns the recovery secrets of a mesh that kubeinit has founded. If the secrets should exist and
// are not found, missing is the end of a sentence that says why. Both results are empty for any other mesh.
func (s *session) meshSecretsForBackup(ctx context.Context) (secrets []string, missing string) {
	planes := map[string]host.Host{}
	for _, h := range controlPlanes(s.inv, s.hosts) {
		planes[h.Name()] = h
	}
	state := mesh.Inspect(ctx, s.inv, planes)
	name := state.Name()
	if name == "" {
		allHostsAreMembers := len(s.inv.Members()) == len(s.inv.Hosts)
		noMeshdAnswers := state.Expiry().IsZero()
		if allHostsAreMembers && noMeshdAnswers {
			return nil, "because meshd answers on no control plane"
		}
		return nil, ""
	}
	secrets = s.readRecoverySecrets(name)
	if len(secrets) == 0 {
		return nil, "which is not in " + recoveryFile(s.file, name)
	}
	return secrets, ""
}

// meshSecretsForSchedule returns the encrypted recovery secrets that the control planes put into scheduled backups.
// It returns nil if the inventory has no backup settings.
func (s *session) meshSecretsForSchedule(ctx context.Context) ([]backup.EncryptedSecret, error) {
	settings := s.inv.Cluster.Backup
	if settings == nil {
		return nil, nil
	}
	secrets, missing := s.meshSecretsForBackup(ctx)
	all, readable, err := backup.EncryptSecrets(backup.StoredSecrets(ctx, controlPlanes(s.inv, s.hosts)), secrets, settings.Recipients)
	if err != nil {
		return nil, fmt.Errorf("%s: backup.recipients: %w", s.file, err)
	}
	if !readable && (missing != "" || len(all) > 0) {
		s.warn("scheduled backups lack the recovery secret of the mesh for the present recipients, " + cmp.Or(missing, "because the .recovery file is outdated"))
	}
	return all, nil
}

// convergeMesh gives the members their addresses, revokes former hosts, adds the new hosts, and replaces a lost root CA.
// from is the backup that is being restored, or nil.
//
// If the mesh has no issuer, the root CA is replaced first, because no host can join without an issuer.
// While an issuer is left, the hosts join first, so that a new control plane can get the root CA key.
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
		return err
	}
	if noIssuer {
		return nil // replaceRoot has run above
	}
	joined := s.inspectMesh(ctx)
	// A loss of the root CA key that was not proven above may be proven now, because joinMesh starts a meshd that was stopped.
	if state.NewRootHost() == "" {
		if secrets, err = a.confirmNewRoot(ctx, s, joined, from); err != nil {
			return err
		}
	}
	return s.replaceRoot(ctx, joined, secrets)
}

// inspectMesh reads the state of the mesh for this run.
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

// confirmNewRoot asks for consent to replace a lost root CA, and returns the recovery secrets if this run replaces the CA.
// A missing secret is only a warning, because it must not stop a restore.
func (a *Apply) confirmNewRoot(ctx context.Context, s *session, state mesh.State, from *backup.Backup) ([]string, error) {
	if state.NewRootHost() == "" {
		return nil, nil // the root CA key is not proven to be lost
	}
	secrets := s.readRecoverySecrets(state.Name())
	if from != nil {
		secrets = slices.Concat(from.MeshSecrets, secrets)
	}
	if len(secrets) == 0 || a.Plan != "" || len(a.Selection.Limit) > 0 {
		s.warnOfLostRoot(state)
		return nil, nil
	}
	return secrets, s.confirmDestructive(ctx, phase.Plan{}, func() error {
		s.warn("the mesh has lost its root CA key, and gets a new root CA; will be lost: the present recovery secret, and unused tickets and invitations")
		return s.console.confirmUnless(a.Yes, "Replace the root CA of the mesh?")
	})
}

// replaceRoot replaces a lost root CA with the secrets of confirmNewRoot. An outdated secret is only a warning.
func (s *session) replaceRoot(ctx context.Context, state mesh.State, secrets []string) error {
	name := state.NewRootHost()
	if name == "" || len(secrets) == 0 {
		return nil
	}
	if err := state.Recover(ctx, name, secrets); err != nil {
		s.warn(err.Error())
		s.warnOfLostRoot(state)
	}
	return state.CollectSecrets(ctx, s.addRecoverySecret)
}

// warnOfLostRoot warns if the mesh has lost its root CA key, in a run that does not replace the root CA.
func (s *session) warnOfLostRoot(state mesh.State) {
	if state.NewRootHost() != "" {
		s.warn("the mesh lacks an issuer, and has lost its root CA key; " +
			"kubeinit apply replaces both if it has neither --limit nor --plan, and finds the current secret in " +
			recoveryFile(s.file, state.Name()))
	}
}
