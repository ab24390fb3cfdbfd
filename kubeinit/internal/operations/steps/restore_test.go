package steps

import (
	"context"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/encryption"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func newBackup(in Input) *backup.Backup {
	b := &backup.Backup{Decisions: &in.Decisions, Files: map[string][]byte{encryption.File: []byte("old keys")}, Snapshot: action.Content{
		SHA256: strings.Repeat("0", 64), Size: 2, Open: func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader("db")), nil },
	}}
	for _, file := range backup.PKI {
		b.Files[file] = []byte("old " + file)
	}
	return b
}

func TestRestoreKeepsTheKeysAndJoinsNoHost(t *testing.T) {
	in := newInput(t, func(i *inventory.Inventory) { i.Cluster.EncryptSecrets = true })
	in.Skipped = map[string]bool{"node04": true, "gw30": true}
	delete(in.Hosts, "node04")
	delete(in.Hosts, "gw30")
	all, err := Restore(in, newBackup(in))
	if err != nil {
		t.Fatal(err)
	}
	var kubeadm, kubelets []string
	for _, s := range all {
		switch a := s.Action.(type) {
		case *member:
			kubeadm = append(kubeadm, s.ID)
			if a.backup == nil || a.credentials.cluster.Encryption != encryption.File {
				t.Errorf("%s makes a new cluster, or one without encryption", s.ID)
			}
		case restoreAction:
			if strings.HasSuffix(s.ID, "/kubelet") {
				kubelets = append(kubelets, s.Host)
			}
		default:
			if file, _ := a.(action.File); strings.HasSuffix(s.ID, "/encryption") && string(file.Content) != "old keys" {
				t.Errorf("%s generates keys", s.ID)
			}
		}
	}
	if !slices.Equal(kubeadm, []string{"init/master01/kubeadm"}) || len(kubelets) != 3 {
		t.Errorf("kubeadm runs in %q; kubelets restart on %q", kubeadm, kubelets)
	}
	if p, err := (&phase.Executor{Hosts: in.Hosts}).Plan(t.Context(), all); len(p.Steps) == 0 || len(p.Destructive()) > 0 {
		t.Errorf("%d steps, destructive %v: %v", len(p.Steps), p.Destructive(), err)
	}
}

func TestSeedWritesThePKIBeforeEtcdsData(t *testing.T) {
	in, h := newInput(t, nil), hosttest.NewFake("master01")
	m := &member{backup: newBackup(in), node: (&Builder{in: in}).node(in.Inventory.Host("master01"))}
	h.OnOutput("kubeadm init phase preflight *", "")
	h.OnOutput("kubeadm config images list *", "r.example/pause:3.10\nr.example/etcd:3.6.5-0\n")
	h.OnOutput("install *", "")
	h.On("sh -c * master01=https://192.168.10.101:2380 * r.example/etcd:3.6.5-0", func(ctx context.Context, _ hosttest.Call) hosttest.Result {
		for _, file := range backup.PKI {
			if info, err := h.Stat(ctx, file); err != nil || strings.HasSuffix(file, ".key") != (info.Mode.Perm() == 0o600) {
				t.Errorf("%s: %v, %v", file, info.Mode, err)
			}
		}
		return hosttest.Result{}
	})
	if err := m.seed(t.Context(), h, "config", func(string) {}); err != nil {
		t.Error(err)
	}
}

func TestRestoreDeletesOnlyLostControlPlanes(t *testing.T) {
	in, h := newInput(t, nil), kubetest.NewPlane(t, "master01")
	h.OnOutput("kubectl * get nodes *", "master01 master02 master09")
	h.OnOutput("kubectl * delete *", "")
	b := &Builder{backup: newBackup(in), api: kube.NewClient(kubetest.Planes(h))}
	if err := b.deleteLost(t.Context(), h, func(string) {}); err != nil || kubetest.Calls(h, "delete node ") != 3 || kubetest.Calls(h, "delete node master01") > 0 {
		t.Errorf("%v: %q", err, h.Calls())
	}
}
