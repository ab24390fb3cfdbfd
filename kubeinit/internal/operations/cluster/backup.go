package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"filippo.io/age"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Backup saves an encrypted backup of a cluster.
type Backup struct {
	File       string // the path of the inventory
	Out        string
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
	return o.use(ctx, c, func(ctx context.Context, s *session) error {
		info, err := s.saveBackup(ctx, b.Out, b.Identity, to)
		if errors.Is(err, backup.ErrNoData) {
			return cli.Hint(err, "kubeinit apply builds a cluster; kubeinit restore rebuilds one from a backup")
		}
		if err == nil {
			fmt.Fprintf(c.Out, "saved cluster %s from %s to %s\n", info.Cluster, info.Host, b.Out)
		}
		return err
	})
}

// SaveSnapshot writes an etcd snapshot to out, and passes its description to show.
func SaveSnapshot(ctx context.Context, c Console, file, out string, show func(etcd.Snapshot)) error {
	return sessionConfig{file: file}.use(ctx, c, func(ctx context.Context, s *session) error {
		snapshot, err := backup.SaveSnapshot(ctx, s.inv, s.hosts, out)
		if err == nil {
			show(snapshot)
		}
		return err
	})
}

// identityFile is the file that --identity names, or its default.
func identityFile(env []string, named string) (string, error) {
	if named != "" {
		return named, nil
	}
	return userFile(env, "XDG_CONFIG_HOME", ".config", "backup.key")
}

// userFile is the path of a file of kubeinit in an XDG base directory. inHome is the
// directory's default.
func userFile(env []string, variable, inHome, name string) (string, error) {
	for _, try := range [][2]string{{variable, ""}, {"HOME", inHome}} {
		for _, entry := range slices.Backward(env) {
			if dir, ok := strings.CutPrefix(entry, try[0]+"="); ok && dir != "" {
				return filepath.Join(dir, try[1], "kubeinit", name), nil
			}
		}
	}
	return "", cli.Hint(fmt.Errorf("no directory for %s: neither %s nor HOME is set", name, variable), "set HOME")
}

// saveBackup writes a backup for the recipients or, without any, for the key in the identity file.
func (s *session) saveBackup(ctx context.Context, out, identity string, to []age.Recipient) (backup.Info, error) {
	d := backup.Destination{File: out, Recipients: to}
	identity, err := identityFile(s.console.Env, identity)
	switch {
	case len(to) > 0:
		// A scheduled job without the private key cannot identify its own backup of 0.3.0, and must not fail.
		d.KeepUnknown = func(name string) {
			s.warn(fmt.Sprintf("%s is not known to be a backup of this cluster; it is kept as %s", out, name))
		}
	case err != nil:
		return backup.Info{}, err
	default:
		own, created, err := backup.RecipientOf(identity)
		if err != nil {
			return backup.Info{}, err
		}
		if created {
			s.warn("generated the backup key " + identity + "; keep a copy on another machine: no backup can be read without it")
		}
		d.Recipients = []age.Recipient{own}
	}
	d.Keys, _ = backup.ReadKeys(identity) // the key is optional with recipients
	return backup.Save(ctx, s.inv, s.hosts, d)
}

// backupFirst saves a backup before a destructive action or after an upgrade, and returns its path. The path is
// empty if no control plane holds data.
func (s *session) backupFirst(ctx context.Context) (string, error) {
	name := fmt.Sprintf("backups/%s-%s.age", s.inv.Cluster.Name, time.Now().UTC().Format(backup.TimeLayout))
	file, err := userFile(s.console.Env, "XDG_STATE_HOME", ".local/state", name)
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return "", err
	}
	if _, err := s.saveBackup(ctx, file, "", nil); errors.Is(err, backup.ErrNoData) {
		return "", nil
	} else if err != nil {
		return "", fmt.Errorf("back up the cluster: %w", err)
	}
	s.warn("saved a backup for kubeinit restore: " + file)
	return file, nil
}
