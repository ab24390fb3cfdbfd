package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"filippo.io/age"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

func TestRestoreFindsItsTarget(t *testing.T) {
	ours, theirs := string(kubetest.NewCA(t).PEM()), string(kubetest.NewCA(t).PEM())
	type files map[string]string
	joined := files{ownership.CAFile: ours, ownership.KubeletConf: "x"}
	for name, tt := range map[string]struct {
		plane, worker   files
		api             bool // the worker reaches one
		inPlace, resets bool
		want            string
	}{
		"new machine":          {worker: joined},
		"old API still serves": {worker: joined, api: true, want: "still reaches an API server"},
		"control plane left":   {plane: joined, worker: joined, api: true, inPlace: true},
		"foreign worker":       {worker: files{ownership.CAFile: theirs}, want: "w belongs to a cluster with another CA"},
		"rebuilt by apply":     {plane: files{ownership.CAFile: theirs}, want: "m belongs to a cluster with another CA"},
		"interrupted early":    {plane: files{ownership.CAFile: ours, steps.RestoringFile: "digest"}, worker: joined, resets: true},
		"interrupted late":     {plane: files{ownership.CAFile: ours, ownership.KubeletConf: "x", steps.RestoringFile: "digest"}, worker: joined, api: true},
		"other backup begun":   {plane: files{ownership.CAFile: ours, steps.RestoringFile: "other"}, want: "another backup"},
		"other rolled back":    {plane: files{steps.RestoringFile: "other"}, worker: joined},
	} {
		m, w := hosttest.NewFake("m"), hosttest.NewFake("w")
		for h, all := range map[*hosttest.Fake]files{m: tt.plane, w: tt.worker} {
			for file, text := range all {
				if err := h.WriteFile(t.Context(), file, []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}
		}
		if tt.api {
			w.OnOutput("kubectl *", "ok")
		}
		s := &session{hosts: map[string]host.Host{"m": m, "w": w}, inv: &inventory.Inventory{Hosts: []inventory.Host{
			{Name: "m", Roles: []inventory.Role{inventory.ControlPlane}}, {Name: "w", Roles: []inventory.Role{inventory.Worker}},
		}}}
		inPlace, err := chooseRestoreMode(t.Context(), s, &backup.Backup{
			Decisions: &plan.Decisions{}, Files: map[string][]byte{ownership.CAFile: []byte(ours)}, Snapshot: action.Content{SHA256: "digest"},
		})
		if inPlace != tt.inPlace || slices.Contains(s.consent.Reset, "m") != tt.resets || (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: in place %t, may reset %q, %v", name, inPlace, s.consent.Reset, err)
		}
		if err := checkNotRestoring(t.Context(), s); (err != nil) != (tt.plane[steps.RestoringFile] != "") {
			t.Errorf("%s: apply says %v", name, err)
		}
	}
}

func TestBackupNeverOverwritesItsKey(t *testing.T) {
	key := filepath.Join(t.TempDir(), "key")
	if _, err := (&session{inv: &inventory.Inventory{}, warn: func(string) {}}).saveBackup(t.Context(), backup.Destination{File: key}, key); err == nil || !strings.Contains(err.Error(), "overwrite") {
		t.Error(err)
	}
}

func TestBackupAlwaysHasTheInventorysRecipients(t *testing.T) {
	on := newSite(t, "1.36")
	s, out := on.session(Consent{})
	key, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	listed := &inventory.Backup{Recipients: []string{key.Recipient().String()}}
	named := filepath.Join(t.TempDir(), "mistyped.key")
	for i, step := range []struct {
		settings   *inventory.Backup
		recipients int
		generated  bool
		identity   string
	}{{listed, 1, false, ""}, {nil, 1, true, ""}, {listed, 2, false, ""}, {listed, 2, true, named}, {listed, 2, false, named}} {
		out.Reset()
		s.inv.Cluster.Backup = step.settings
		to, generated, err := s.defaultRecipients(step.identity)
		if err != nil || generated != step.generated || len(to) != step.recipients || strings.Contains(out.String(), "generated") != step.generated {
			t.Errorf("step %d: %v, %v, %q", i, to, err, out)
		}
	}
}

func TestStatusFindsOnlyTheBackupOfThisCluster(t *testing.T) {
	on := newSite(t, "1.36")
	s, _ := on.session(Consent{})
	setCA := func() {
		if err := on.fakes["m1"].WriteFile(t.Context(), ownership.CAFile, kubetest.NewCA(t).Server(1), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	setCA()
	file, err := s.currentBackupFile(t.Context())
	if err := errors.Join(err, os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if got := s.currentBackup(t.Context()); got == nil || got.File != file {
		t.Errorf("got %v, want %s", got, file)
	}
	setCA()
	if got := s.currentBackup(t.Context()); got != nil {
		t.Errorf("a later cluster of the same name has %v", got)
	}
}

func TestWorkstationWithoutTheInventorysKeyIsWarnedAndGetsItsOwn(t *testing.T) {
	s, out := newSite(t, "1.36").session(Consent{})
	lost, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	s.inv.Cluster.Backup = &inventory.Backup{Recipients: []string{lost.Recipient().String()}}
	if s.warnOfMissingKey(); !strings.Contains(out.String(), "is not such a key") {
		t.Errorf("warnings: %q", out)
	}
	_, _ = s.saveAutomaticBackup(t.Context()) // the hosts have no cluster, but the key comes first
	to, _, err := s.defaultRecipients("")
	if err != nil || len(to) != 2 {
		t.Fatalf("a backup before a reset is for %v: %v", to, err)
	}
	out.Reset()
	s.inv.Cluster.Backup.Recipients = []string{fmt.Sprint(to[1])}
	if s.warnOfMissingKey(); out.Len() > 0 {
		t.Errorf("with the key: %q", out)
	}
}
