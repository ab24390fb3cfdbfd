package upgrade

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// TestBackupIsWhatEtcdWrote runs the script with the real shell.
func TestBackupIsWhatEtcdWrote(t *testing.T) {
	pages := bytes.Repeat([]byte("etcd\x00\xff 1"), 512)
	sum := sha256.Sum256(pages)
	good := append(bytes.Clone(pages), sum[:]...)
	for name, tt := range map[string]struct {
		data []byte
		want string // of the error; empty: it is kept
	}{
		"whole":     {good, ""},
		"cut":       {good[:len(good)-1], "has no digest at its end"},
		"no digest": {pages, "has no digest at its end"},
		"changed":   {append([]byte("E"), good[1:]...), "is not as etcd wrote it"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			from, old, to := filepath.Join(dir, "it's.db"), filepath.Join(dir, "kept/before-v1.34.4.db"), filepath.Join(dir, "kept/before-v1.35.1.db")
			if err := os.Mkdir(filepath.Dir(old), 0o700); err != nil {
				t.Fatal(err)
			}
			for file, data := range map[string][]byte{from: tt.data, old: nil} {
				if err := os.WriteFile(file, data, 0o600); err != nil {
					t.Fatal(err)
				}
			}
			out, err := exec.CommandContext(t.Context(), "sh", "-c", keepScript, "kubeinit-backup", from, to).CombinedOutput()
			if (err == nil) != (tt.want == "") || !strings.Contains(string(out), tt.want) {
				t.Fatalf("%v: %s", err, out)
			}
			if _, err := os.Stat(from); err == nil {
				t.Error("it stays with the data of etcd")
			}
			want := []string{old}
			if tt.want == "" {
				want = []string{to}
				info, err := os.Stat(to)
				kept, readErr := os.ReadFile(to)
				if err != nil || readErr != nil || info.Mode().Perm() != 0o600 || !bytes.Equal(kept, good) {
					t.Errorf("kept %d bytes, %v, %v", len(kept), err, readErr)
				}
			}
			got, err := filepath.Glob(filepath.Join(dir, "kept/*"))
			if err != nil || strings.Join(got, " ") != strings.Join(want, " ") {
				t.Errorf("files %q, want %q", got, want)
			}
		})
	}
}

// The first attempt fails because no repository has the new version.
func TestSnapshotBeforeAnUpgradeIsFresh(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := newInput(t, func(i *inventory.Inventory) { i.Cluster.Source = inventory.SourceAPT })
		c := newSim(t, &in, "v1.34.3")
		e := &phase.Executor{Hosts: in.Hosts}
		if _, err := e.Apply(t.Context(), mustUpgrade(t, in)); err == nil {
			t.Fatal("upgraded without packages")
		}
		for _, h := range in.Inventory.Nodes() {
			for _, p := range steps.Programs {
				in.Hosts[h.Name].(*simHost).Offer(p, "1.34.4-1.1")
			}
		}
		c.changed = nil
		if _, err := e.Apply(t.Context(), mustUpgrade(t, in)); err != nil {
			t.Fatal(err)
		}
		if !slices.Contains(c.changed, "snapshot of master01") {
			t.Errorf("the snapshot of the first attempt is kept: %q", c.changed)
		}
	})
}

func TestSnapshotIsKeptWhileKubeadmOfAnInterruptedRunUpgrades(t *testing.T) {
	in := newInput(t, nil)
	newSim(t, &in, "v1.34.3")
	for _, s := range mustUpgrade(t, in) {
		if s.Phase != phase.Backup {
			continue
		}
		h := in.Hosts[s.Host]
		if err := h.WriteFile(t.Context(), BackupDir+"/before-v1.34.4.db", []byte("snapshot"), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, upgrading := range []bool{false, true} {
			in.Hosts[in.Decisions.First].(*simHost).upgrading = upgrading
			if changes, err := s.Action.Observe(t.Context(), h); err != nil || (len(changes) == 0) != upgrading {
				t.Errorf("%s, kubeadm runs: %v: changes %v, error %v", s.Host, upgrading, changes, err)
			}
		}
		return
	}
	t.Fatal("no step takes a snapshot")
}

// The script runs with the real shell, and a second time when nothing is left.
func TestOnlyOurCopiesOfEtcdAreDeleted(t *testing.T) {
	dir := t.TempDir()
	stays := map[string]bool{
		"it's tmp/kubeadm-backup-etcd-2026-01-02-03-04-05/etcd/member/snap/db": true,
		"it's tmp/kubeadm-backup-etcd-2027-01-02-03-04-05/etcd/member/snap/db": false,
		"it's tmp/kubeadm-backup-manifests-2027-01-02-03-04-05/etcd.yaml":      true,
		"etcd/before-v1.34.4.db": false,
		"etcd/mine.db":           true,
	}
	for name := range stays {
		file := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, nil, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	byHand, snapshot := filepath.Join(dir, "it's tmp/kubeadm-backup-etcd-2026-01-02-03-04-05"), filepath.Join(dir, "etcd/before-v1.34.4.db")
	lastYear, lastHour := time.Now().AddDate(-1, 0, 0), time.Now().Add(-time.Hour)
	if err := errors.Join(os.Chtimes(byHand, lastYear, lastYear), os.Chtimes(snapshot, lastHour, lastHour)); err != nil {
		t.Fatal(err)
	}
	args := deleteCopies(filepath.Join(dir, "it's tmp"), snapshot)
	for range 2 {
		if out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput(); err != nil || string(out) != byHand+"\n" {
			t.Errorf("%v: %s", err, out)
		}
	}
	for name, want := range stays {
		if _, err := os.Stat(filepath.Join(dir, name)); (err == nil) != want {
			t.Errorf("%s exists: %t, want %t", name, err == nil, want)
		}
	}
}
