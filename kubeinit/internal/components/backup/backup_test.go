package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"

	"github.com/planetmesh/planetmesh/internal/system/agekey"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/encryption"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
)

// running returns a cluster in which only master02 has data, and the snapshot that it saves.
func running(t *testing.T) (kubetest.Cluster, *hosttest.Fake, []byte) {
	t.Helper()
	c, f := kubetest.Reference(t, nil), kubetest.NewPlane(t, "master02")
	c.Hosts[f.Name()] = f
	decisions, err := c.Decisions.Encode()
	for _, file := range append([]string{etcd.Database}, controlPlaneFiles...) {
		err = errors.Join(err, f.WriteFile(t.Context(), file, []byte("content of "+file), 0o600))
	}
	if err := errors.Join(err, f.WriteFile(t.Context(), kube.DecisionsFile, decisions, 0o600)); err != nil {
		t.Fatal(err)
	}
	db := bytes.Repeat([]byte("a Secret"), 1<<14)
	copy(db, "/registry/configmaps/kube-system/kubeadm-config")
	sum := sha256.Sum256(db)
	db = append(db, sum[:]...)
	saves(f, db)
	return c, f, db
}

// saves makes db the snapshot of a control plane.
func saves(f *hosttest.Fake, db []byte) {
	f.On("kubectl * snapshot save *", func(ctx context.Context, c hosttest.Call) hosttest.Result {
		return hosttest.Result{Err: c.Host.WriteFile(ctx, c.Args[len(c.Args)-1], db, 0o600)}
	})
	f.OnOutput("dd *", string(db))
}

// save writes a backup with a new key.
func save(t *testing.T, c kubetest.Cluster) (file string, keys []age.Identity, err error) {
	t.Helper()
	dir := t.TempDir()
	file, keyFile := filepath.Join(dir, "backup.age"), filepath.Join(dir, "new", "key")
	to, _, err := agekey.RecipientOf(keyFile)
	if err != nil {
		t.Fatal(err)
	}
	if keys, err = agekey.Read(keyFile); err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	if _, err := Write(t.Context(), c.Inventory, c.Hosts, &out, Destination{Recipients: []age.Recipient{to}}); err != nil {
		return "", nil, err
	}
	return file, keys, os.WriteFile(file, out.Bytes(), 0o600)
}

func TestBackupHoldsSnapshotKeysAndDecisions(t *testing.T) {
	c, f, db := running(t)
	before := len(f.Files())
	file, keys, err := save(t, c)
	if err != nil {
		t.Fatal(err)
	}
	if text, _ := os.ReadFile(file); bytes.Contains(text, []byte("a Secret")) || bytes.Contains(text, []byte("content of")) {
		t.Error("the file has plaintext")
	}
	b, err := Open(file, keys...)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"/etc/kubernetes/pki/ca.crt", "/etc/kubernetes/pki/ca.key", "/etc/kubernetes/pki/sa.key", "/etc/kubernetes/pki/etcd/ca.key", encryption.File} {
		if got := string(b.Files[name]); got != "content of "+name {
			t.Errorf("%s: %q", name, got)
		}
	}
	r, err := b.Snapshot.Open()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if got, err := io.ReadAll(r); err != nil || !bytes.Equal(got, db) {
		t.Errorf("snapshot of %d bytes, want %d: %v", len(got), len(db), err)
	}
	if b.Host != "master02" || b.Decisions.PodSupernet != c.Decisions.PodSupernet || len(f.Files()) != before {
		t.Errorf("%+v, %d new files on the host", b.Info, len(f.Files())-before)
	}
}

func TestBackupIsCompleteOrFails(t *testing.T) {
	for file, want := range map[string]string{encryption.File: "", "/etc/kubernetes/pki/sa.key": "sa.key", etcd.Database: ErrNoData.Error()} {
		c, f, _ := running(t)
		if err := f.Remove(t.Context(), file); err != nil {
			t.Fatal(err)
		}
		if _, _, err := save(t, c); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("without %s: %v, want %q", file, err, want)
		}
	}
}

// An administrator deleted the Node, and with it the member's mirror pod; or admin.conf is gone.
func TestBackupReadsTheMemberIfTheAPICannot(t *testing.T) {
	for _, damage := range []func(*hosttest.Fake){
		func(f *hosttest.Fake) { f.On("kubectl * snapshot save *", kubetest.Exits(1, "(NotFound)")) },
		func(f *hosttest.Fake) { _ = f.Remove(t.Context(), kube.AdminConf) },
	} {
		c, f, db := running(t)
		damage(f)
		f.On("sh -c * kubeinit-alone *", func(ctx context.Context, c hosttest.Call) hosttest.Result {
			return hosttest.Result{Stdout: "7\n", Err: c.Host.WriteFile(ctx, c.Args[len(c.Args)-1], db, 0o600)}
		})
		if _, _, err := save(t, c); err != nil {
			t.Error(err)
		}
	}
}

func TestDamagedBackupOrWrongKeyIsRefused(t *testing.T) {
	c, _, _ := running(t)
	file, keys, err := save(t, c)
	_, otherKeys, otherErr := save(t, c)
	good, readErr := os.ReadFile(file)
	if err := errors.Join(err, otherErr, readErr); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(file, otherKeys...); err == nil {
		t.Error("another key opens it")
	}
	flipped := bytes.Clone(good)
	flipped[len(good)*2/3] ^= 1
	for name, bad := range map[string][]byte{"empty": nil, "cut early": good[:1000], "cut late": good[:len(good)-1], "flipped": flipped} {
		if err := os.WriteFile(file, bad, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := Open(file, keys...); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}
