package storedtest

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/planetmesh/planetmesh/internal/system/agekey"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/encryption"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/tenant"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
)

// expiry is when the recorded invitation and tenant expire. The tests pass a time of their own, and never read the clock.
var expiry = time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)

var (
	alice      = tenant.Tenant{Name: "alice", Limits: tenant.Amounts{CPU: "4", Memory: "8Gi", Pods: "20", Storage: "100Gi"}, Expires: expiry}
	lentLimits = lent.Resources{MilliCPU: 1500, Memory: 2 << 30}
)

// The recovery secrets of the mesh that a backup has: one from the workstation, and one that the control planes store.
const (
	workstationSecret = "secret of the workstation"
	planeSecret       = "secret of the control planes"
)

// planeWithData returns a control plane that can be backed up. Each file except the CA and the decisions holds its own name.
func planeWithData(t *testing.T, ca []byte) *hosttest.Fake {
	t.Helper()
	h := kubetest.NewPlane(t, "plane")
	for _, file := range append([]string{etcd.Database, encryption.File}, backup.PKI...) {
		check(t, h.WriteFile(t.Context(), file, []byte(file), 0o600))
	}
	d := decide(parse(t, "testdata", "packages.yaml"), nil)
	check(t, h.WriteFile(t.Context(), kube.DecisionsFile, must(d.Encode())(t), 0o600))
	check(t, h.WriteFile(t.Context(), caFile, ca, 0o600))
	snapshot := kubetest.Snapshot(ca, kubernetes)
	h.On("kubectl * snapshot save *", func(ctx context.Context, c hosttest.Call) hosttest.Result {
		return hosttest.Result{Err: c.Host.WriteFile(ctx, c.Args[len(c.Args)-1], snapshot, 0o600)}
	})
	h.OnOutput("dd *", string(snapshot))
	return h
}

func recordBackup(t *testing.T, dir string, ca []byte) {
	to, _, err := agekey.RecipientOf(filepath.Join(dir, "backup.identity"))
	check(t, err)
	d := backup.Destination{Recipients: []age.Recipient{to}, MeshSecrets: []string{workstationSecret}}
	d.EncryptedMeshSecrets, _, err = backup.EncryptSecrets(nil, []string{planeSecret}, []string{fmt.Sprint(to)})
	check(t, err)
	var out bytes.Buffer
	hosts := map[string]host.Host{"plane": planeWithData(t, ca)}
	must(backup.Write(t.Context(), parse(t, "testdata", "packages.yaml"), hosts, &out, d))(t)
	write(t, out.Bytes(), dir, "backup.age")
}

// lastApplied makes h accept kubectl apply, and returns the variable that gets the input of the last such command.
func lastApplied(h *hosttest.Fake, pattern string) *string {
	objects := new(string)
	h.On(pattern, func(_ context.Context, c hosttest.Call) hosttest.Result {
		*objects = c.Stdin
		return hosttest.Result{}
	})
	return objects
}

// recordLentNode records an invitation, the objects that the cluster keeps for it, and the settings on the lent server.
func recordLentNode(t *testing.T, dir string, ca []byte) {
	inv := parse(t, "testdata", "packages.yaml")
	d := decide(inv, nil)
	check(t, d.Lend(inv, "lab7", "oslo", netip.MustParseAddr("192.168.10.57")))
	config := lent.NewConfig(inv, d, "lab7")
	token := must(kubeadm.NewToken(rand.Reader))(t)
	invitation := lent.Invitation{Expires: expiry, CA: ca, Token: token.Secret(), Config: config}
	write(t, invitation.Encode(), dir, "lent", "invitation.json")

	plane := kubetest.NewPlane(t, "plane")
	plane.OnOutput("kubectl * get clusterrole *", `{"metadata": {"uid": "7"}}`)
	plane.OnOutput("kubectl * delete *", "")
	objects := lastApplied(plane, "kubectl * apply *")
	check(t, lent.Create(t.Context(), kube.NewClient(kubetest.Planes(plane)), config, token, expiry, lent.Credentials{}))
	write(t, []byte(*objects), dir, "lent", "objects.json")

	server := hosttest.NewFake("lab7")
	settings := lent.Settings{Config: config, CA: ca, Invitation: invitation.ID(), Limits: lentLimits, Bundle: "/srv/cluster.bundle"}
	check(t, settings.Write(t.Context(), server))
	write(t, []byte(server.Files()[settingsFile]), dir, "lent", "settings.json")
}

const settingsFile = "/var/lib/kubeinit/lent/settings.json"

// recordTenant records the objects of a tenant.
func recordTenant(t *testing.T, dir string) {
	plane := kubetest.NewPlane(t, "plane")
	plane.OnOutput("kubectl * get resourcequotas *", `{"items": [{"status": {"used": {"count/planets.planetmesh.io": "0"}}}]}`)
	objects := lastApplied(plane, "kubectl * apply *")
	check(t, tenant.Put(t.Context(), tenant.Plane{Host: plane}, alice))
	write(t, []byte(*objects), dir, "tenant.yaml")
}
