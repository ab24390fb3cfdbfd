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

	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// The workstation keeps the recovery secrets of a mesh in a text file beside the inventory. Each recovery uses up the
// current secret and creates the next secret, which is appended to the file. Backups carry the secrets too, so that a
// restore can replace the root CA of the mesh.

// recoveryFile returns the path of the file with the recovery secrets of a mesh. The file is beside the inventory file.
// name is the name of the mesh, which includes the mesh's ID. Only a recovery secret can replace a lost root CA of the mesh.
func recoveryFile(inventory, name string) string {
	return filepath.Join(filepath.Dir(inventory), name+".recovery")
}

// saveRecoverySecret writes the secret into a new file beside the inventory file, and returns the path. Only the file's
// owner can read it. mesh is the name of the mesh, which includes the mesh's ID.
func saveRecoverySecret(inventory, mesh, secret string) (string, error) {
	file := recoveryFile(inventory, mesh)
	return file, outfile.Create(file, fmt.Appendf(nil, "Recovery secret of the mesh %s. It alone can replace its root CA keys if they are lost or stolen.\n\n%s\n", mesh, secret), 0o600)
}

// secretLine matches a line of the recovery file that holds a secret: 43 characters of base64url.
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
		s.warn(file + " has the only copy of the mesh's next recovery secret; store it safely")
	}
	return err
}

// meshSecretsForBackup returns the recovery secrets, if kubeinit has created the mesh. If the secrets should exist and are
// not found, missing is the end of a sentence that says why. Both results are empty for any other mesh.
func (s *session) meshSecretsForBackup(ctx context.Context) (secrets []string, missing string) {
	planes := map[string]host.Host{}
	for _, h := range controlPlanes(s.inv, s.hosts) {
		planes[h.Name()] = h
	}
	state := mesh.Inspect(ctx, s.inv, planes)
	name := state.Name()
	if name == "" { // no control plane reports a mesh that kubeinit has created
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
