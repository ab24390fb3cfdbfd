package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"filippo.io/age"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/agekey"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Backup saves a backup of a cluster, encrypted with age (filippo.io/age). In age's terms, a recipient is a public key
// that can read the backup, and an identity is a file with a private key.
//
// The backup is encrypted to Recipients if there are any. Otherwise it is encrypted to the inventory's recipients and to
// the workstation's backup key.
type Backup struct {
	File       string   // the path of the inventory
	Out        string   // the path of the backup
	Identity   string   // the key file; empty means the default
	Recipients []string // age public keys to encrypt to instead of Identity
}

// Run writes the backup.
func (b *Backup) Run(ctx context.Context, c Console) error {
	var to []age.Recipient
	o := sessionConfig{file: b.File, check: func(*inventory.Inventory) (err error) {
		if len(b.Recipients) == 0 {
			return nil
		}
		if to, err = age.ParseRecipients(strings.NewReader(strings.Join(b.Recipients, "\n"))); err != nil {
			return cli.Usage(cli.Hint(errors.New("--recipient: not an age public key"), "give a key that begins with age1, as age-keygen -y KEYFILE prints it"))
		}
		return nil
	}}
	return o.withSession(ctx, c, func(ctx context.Context, s *session) error {
		info, err := s.saveBackup(ctx, backup.Destination{File: b.Out, Recipients: to}, b.Identity)
		if errors.Is(err, backup.ErrNoData) {
			return cli.Hint(err, "kubeinit apply builds a cluster; kubeinit restore rebuilds one from a backup")
		}
		if err == nil && len(to) == 0 && b.Identity == "" {
			s.warnOfMissingKey()
		}
		if err == nil {
			fmt.Fprintf(c.Out, "saved cluster %s from %s to %s\n", info.Cluster, info.Host, b.Out)
		}
		return err
	})
}

// SaveSnapshot writes an etcd snapshot to out, and passes its description to show.
func SaveSnapshot(ctx context.Context, c Console, file, out string, show func(etcd.Snapshot)) error {
	return sessionConfig{file: file}.withSession(ctx, c, func(ctx context.Context, s *session) error {
		snapshot, err := backup.SaveSnapshot(ctx, s.inv, s.hosts, out)
		if err == nil {
			show(snapshot)
		}
		return err
	})
}

// identityFile returns the path of the backup key: the file that --identity names, or else the default file.
func identityFile(env []string, named string) (string, error) {
	if named != "" {
		return named, nil
	}
	return userFile(env, "XDG_CONFIG_HOME", ".config", "backup.key")
}

// userFile returns the path of kubeinit's file name in the XDG base directory that an environment variable names.
// If that variable is not set, the base directory is inHome below HOME.
func userFile(env []string, variable, inHome, name string) (string, error) {
	for _, base := range []struct{ variable, subdir string }{{variable, ""}, {"HOME", inHome}} {
		for _, entry := range slices.Backward(env) { // the last entry of a variable counts
			if dir, ok := strings.CutPrefix(entry, base.variable+"="); ok && dir != "" {
				return filepath.Join(dir, base.subdir, "kubeinit", name), nil
			}
		}
	}
	return "", cli.Hint(fmt.Errorf("no directory for %s: neither %s nor HOME is set", name, variable), "set HOME")
}

// saveBackup writes a backup that is encrypted to the recipients of d or, if d has none, to the default recipients.
// identity is the key file; empty means the default. The backup includes the recovery secrets of the mesh.
func (s *session) saveBackup(ctx context.Context, d backup.Destination, identity string) (_ backup.Info, err error) {
	explicit := len(d.Recipients) > 0
	if !explicit {
		var generated bool
		d.Recipients, generated, err = s.defaultRecipients(identity)
		if err != nil {
			return backup.Info{}, err
		}
		// An earlier backup exists, but its key was not found. The user may hold a key that opens only the earlier backup.
		if info, err := os.Stat(d.File); err == nil && generated && info.Size() > 0 {
			d.KeyWasMissing = true
			s.warn(d.File + " exists, and its key may not open the new backup; to use one key in every run, pass --identity or --recipient, or set cluster.backup.recipients")
		}
	}
	// With the private keys, backup.Save can decrypt an existing d.File and check that it is a backup of this cluster.
	if file, err := identityFile(s.console.Env, identity); err == nil {
		d.Keys, _ = agekey.Read(file) // the key is optional with recipients
	}
	if explicit || len(d.Keys) == 0 {
		// A scheduled job without the private key cannot identify a backup whose header lacks its origin, and must not fail.
		// With KeepUnknown, backup.Save keeps such a file under another name.
		d.KeepUnknown = func(name string) {
			s.warn(fmt.Sprintf("%s is not known to be a backup of this cluster; it is kept as %s", d.File, name))
		}
	}
	// The recovery secrets come from two places: the encrypted copies on the control planes, and the workstation's file.
	d.EncryptedMeshSecrets = backup.StoredSecrets(ctx, controlPlanes(s.inv, s.hosts))
	var whyMissing string
	d.MeshSecrets, whyMissing = s.meshSecretsForBackup(ctx)
	// The secrets that the control planes store are encrypted to the inventory's recipients, and not to explicit recipients.
	if whyMissing != "" && (explicit || len(d.EncryptedMeshSecrets) == 0) {
		s.warn("the backup lacks the recovery secret of the mesh, " + whyMissing)
	}
	return backup.Save(ctx, s.inv, s.hosts, d)
}

// defaultRecipients returns the inventory's recipients and the public key of a key file. That file is identity or, if
// identity is empty, the workstation's default key. A missing key file is generated only if identity names it, or if
// there is no other recipient. generated reports that the result has such a new key.
func (s *session) defaultRecipients(identity string) (to []age.Recipient, generated bool, err error) {
	if b := s.inv.Cluster.Backup; b != nil {
		to, err = age.ParseRecipients(strings.NewReader(strings.Join(b.Recipients, "\n")))
		if err != nil {
			return nil, false, fmt.Errorf("%s: backup.recipients: %w", s.file, err)
		}
	}
	file, err := identityFile(s.console.Env, identity)
	if err != nil && len(to) == 0 {
		return nil, false, err
	}
	keyIsOptional := len(to) > 0 && identity == ""
	if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) && keyIsOptional {
		return to, false, nil
	}
	own, generated, err := agekey.RecipientOf(file)
	if err != nil {
		return nil, false, err
	}
	if generated && len(to) > 0 {
		s.warn("generated the backup key " + file)
	} else if generated {
		s.warn(generatedKeyWarning(file))
	}
	all := append(slices.Clip(to), own)
	// age does not mix post-quantum keys with other keys. A trial encryption shows whether the recipients fit together.
	// If they do not, a key that the user has named wins over the inventory's recipients, and those win over the default key.
	if _, err := age.Encrypt(io.Discard, all...); err != nil && len(to) > 0 {
		if identity != "" {
			s.warn(fmt.Sprintf("only %s can read the backup, and the inventory's recipients cannot: %v", file, err))
			return []age.Recipient{own}, generated, nil
		}
		s.warn(fmt.Sprintf("only the inventory's recipients can read the backup, and %s cannot: %v", file, err))
		return to, false, nil
	}
	return all, generated, nil
}

// saveAutomaticBackup saves a backup in the user's state directory, and returns the path. It runs before a destructive
// action. The path is empty if no control plane holds data.
func (s *session) saveAutomaticBackup(ctx context.Context) (string, error) {
	name := fmt.Sprintf("backups/%s-%s.age", s.inv.Cluster.Name, time.Now().UTC().Format(backup.TimeLayout))
	file, err := userFile(s.console.Env, "XDG_STATE_HOME", ".local/state", name)
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return "", err
	}
	// The inventory's keys may be lost, and the user finds that out only when the cluster is gone.
	if _, err := backupKey(s.console); err != nil {
		return "", err
	}
	// An empty etcd must not prevent its own restore or reset, and the backup still saves the keys.
	if _, err := s.saveBackup(ctx, backup.Destination{File: file, AllowEmpty: true}, ""); errors.Is(err, backup.ErrNoData) {
		return "", nil
	} else if err != nil {
		return "", fmt.Errorf("back up the cluster: %w", err)
	}
	s.warn("saved a backup for kubeinit restore: " + file)
	return file, nil
}

// warnOfMissingKey warns if the workstation has no key for the inventory's recipients.
func (s *session) warnOfMissingKey() {
	settings := s.inv.Cluster.Backup
	file, err := identityFile(s.console.Env, "")
	if settings == nil || err != nil {
		return
	}
	if _, err := os.Stat(file); err == nil { // RecipientOf would generate a missing key
		if own, _, _ := agekey.RecipientOf(file); slices.Contains(settings.Recipients, fmt.Sprint(own)) {
			return
		}
	}
	s.warn("the backups need a key of backup.recipients, and " + file + " is not such a key; " +
		"make sure that you have one, or else add the public key of a new one to " + s.file)
}

func generatedKeyWarning(file string) string {
	return "generated the backup key " + file + "; keep a copy on another machine: no backup can be read without it"
}

// currentBackupFile returns the path of the backup that each apply, upgrade and rebuild leaves on the workstation. The name
// has a part of the CA's hash, because a later cluster may get the same name.
func (s *session) currentBackupFile(ctx context.Context) (string, error) {
	for _, h := range controlPlanes(s.inv, s.hosts) {
		text, _ := h.ReadFile(ctx, ownership.CAFile) // another control plane may have the file
		if hashes := ownership.Hashes(text); len(hashes) > 0 {
			name := fmt.Sprintf("backups/%s-%.8s.age", s.inv.Cluster.Name, strings.TrimPrefix(hashes[0], "sha256:"))
			return userFile(s.console.Env, "XDG_STATE_HOME", ".local/state", name)
		}
	}
	return "", errors.New("no control plane has " + ownership.CAFile)
}

// saveCurrentBackup leaves a backup on the workstation, which outlives the control planes. status names its age.
func (s *session) saveCurrentBackup(ctx context.Context) error {
	file, err := s.currentBackupFile(ctx)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	if _, err := s.saveBackup(ctx, backup.Destination{File: file}, ""); err != nil {
		return err
	}
	s.warn("saved a backup for kubeinit restore: " + file)
	return nil
}

// finishWithBackup ends a run that has converged the cluster. A failure is only a warning, because the cluster is complete.
func (s *session) finishWithBackup(ctx context.Context) {
	s.warnOfMissingKey()
	if s.consent.NoBackup {
		return
	}
	if err := s.saveCurrentBackup(ctx); err != nil {
		s.warn(fmt.Sprintf("the cluster is complete, but this run has saved no backup; run kubeinit backup: %v", err))
	}
}
