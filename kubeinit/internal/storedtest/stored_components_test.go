package storedtest

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/system/agekey"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/tenant"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
)

func TestStoredBackupsOpen(t *testing.T) {
	forReleases(t, "0.3.0", func(t *testing.T, release, dir string) {
		keys := must(agekey.Read(filepath.Join(dir, "backup.identity")))(t)
		b := must(backup.Open(filepath.Join(dir, "backup.age"), keys...))(t)
		snapshot := must(b.Snapshot.Open())(t)
		defer snapshot.Close()
		opened := map[string]string{"etcd.db": string(must(io.ReadAll(snapshot))(t))}
		for name, content := range b.Files {
			opened[name[1:]] = string(content)
		}
		files := untar(t, must(age.Decrypt(bytes.NewReader(read(t, dir, "backup.age")), keys...))(t))
		if diff := cmp.Diff(files, opened); diff != "" {
			t.Errorf("-stored +opened:\n%s", diff)
		}
		wantWhole(t, b.Files[kube.DecisionsFile], b.Decisions)
		if contents := must(b.Contents())(t); contents.Version != kubernetes {
			t.Errorf("the snapshot is of Kubernetes %q, want %s", contents.Version, kubernetes)
		}

		var secrets []string
		if atLeast(t, release, "0.5.0") {
			secrets = []string{workstationSecret, planeSecret}
		}
		if !slices.Equal(b.MeshSecrets, secrets) {
			t.Errorf("recovery secrets %q, want %q", b.MeshSecrets, secrets)
		}
		b.MeshSecrets = slices.DeleteFunc(b.MeshSecrets, func(s string) bool { return s == planeSecret }) // Open has decrypted it
		wantWhole(t, []byte(files["backup.json"]), b.Info)
	})
}

func TestStoredBackupsSurviveTheNextBackup(t *testing.T) {
	forReleases(t, "0.3.0", func(t *testing.T, _, dir string) {
		stored, identity := read(t, dir, "backup.age"), filepath.Join(dir, "backup.identity")
		to, _, err := agekey.RecipientOf(identity)
		check(t, err)
		d := backup.Destination{File: filepath.Join(dir, "backup.age"), Recipients: []age.Recipient{to}}
		d.Keys = must(agekey.Read(identity))(t)
		hosts := map[string]host.Host{"plane": planeWithData(t, read(t, dir, "ca.crt"))}
		must(backup.Save(t.Context(), parse(t, "testdata", "packages.yaml"), hosts, d))(t)
		if !bytes.Equal(read(t, dir, "backup.age.previous-1"), stored) {
			t.Error("the previous version is not the stored backup")
		}
	})
}

func TestStoredInvitationsOpen(t *testing.T) {
	forReleases(t, "0.3.0", func(t *testing.T, _, dir string) {
		stored := read(t, dir, "lent", "invitation.json")
		invitation := must(lent.DecodeInvitation(stored))(t)
		wantWhole(t, stored, invitation)
		check(t, invitation.CheckExpiry(expiry.Add(-time.Hour)))
	})
}

// object is a Kubernetes object that a release has applied.
type object = map[string]any

// listOf returns what kubectl get prints for the objects of one kind.
func listOf(t *testing.T, objects []object, kind string) string {
	t.Helper()
	items := slices.DeleteFunc(slices.Clone(objects), func(o object) bool { return o["kind"] != kind })
	return string(must(json.Marshal(object{"items": items}))(t))
}

func TestStoredLentNodesOpen(t *testing.T) {
	forReleases(t, "0.3.0", func(t *testing.T, _, dir string) {
		stored, server := read(t, dir, "lent", "settings.json"), hosttest.NewFake("lab7")
		check(t, server.WriteFile(t.Context(), settingsFile, stored, 0o600))
		settings := must(lent.ReadSettings(t.Context(), server))(t)
		wantWhole(t, stored, settings)

		var objects struct{ Items []object }
		check(t, json.Unmarshal(read(t, dir, "lent", "objects.json"), &objects))
		plane := kubetest.NewPlane(t, "plane")
		plane.OnOutput("kubectl * get configmaps *", listOf(t, objects.Items, "ConfigMap"))
		plane.OnOutput("kubectl * get nodes,secrets *", "secret/bootstrap-token-"+settings.Invitation)
		records := must(lent.List(t.Context(), kube.NewClient(kubetest.Planes(plane)), expiry.Add(-time.Hour)))(t)
		if len(records) != 1 || records[0].State != lent.Open || !records[0].Expires.Equal(expiry) {
			t.Fatalf("records %+v, want one open invitation until %v", records, expiry)
		}
		wantWhole(t, must(json.Marshal(settings.Config))(t), records[0].Config)
	})
}

func TestStoredTenantsOpen(t *testing.T) {
	forReleases(t, "0.3.0", func(t *testing.T, _, dir string) {
		var objects []object
		for documents := yaml.NewDecoder(bytes.NewReader(read(t, dir, "tenant.yaml"))); ; {
			var o object
			err := documents.Decode(&o)
			if errors.Is(err, io.EOF) {
				break
			}
			check(t, err)
			objects = append(objects, o)
		}
		plane := kubetest.NewPlane(t, "plane")
		plane.OnOutput("kubectl * get namespaces -l "+tenant.Label+" *", listOf(t, objects, "Namespace"))
		plane.OnOutput("kubectl * get resourcequotas *", listOf(t, objects, "ResourceQuota"))
		for want, now := range map[tenant.State]time.Time{tenant.Active: expiry.Add(-time.Hour), tenant.Expiring: expiry} {
			got := must(tenant.Find(t.Context(), tenant.Plane{Host: plane}, alice.Name, now))(t)
			if diff := cmp.Diff(alice, got.Tenant); diff != "" || got.State != want {
				t.Errorf("state %s, want %s; -stored +opened:\n%s", got.State, want, diff)
			}
		}
	})
}
