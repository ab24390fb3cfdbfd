package backup

import (
	"bytes"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func TestScheduleSavesWhenDueAndDeletesOnlyItsOwnOldest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, theirs, key := withNewCA(t), withNewCA(t), must(age.GenerateX25519Identity())
		dir, last, plane := t.TempDir(), filepath.Join(t.TempDir(), "last"), ours.Hosts["master02"]
		s := Schedule{
			Backup:  inventory.Backup{Recipients: []string{key.Recipient().String()}, Every: 6 * time.Hour, Keep: 2, Directory: dir},
			Cluster: "planet", Host: "master02", Address: netip.MustParseAddr("192.168.10.102"),
		}
		backupOf := func(c kubetest.Cluster) []byte {
			var out bytes.Buffer
			must(Write(t.Context(), c.Inventory, c.Hosts, &out, Destination{Recipients: []age.Recipient{key.Recipient()}}))
			return out.Bytes()
		}
		foreign := map[string][]byte{
			"planet-master02-19990101T000000Z.age": backupOf(theirs), "planet-master02-19990102T000000Z.age": []byte("thesis"),
			"planet-master01-19990101T000000Z.age": backupOf(ours), "by-hand.age": backupOf(ours),
		}
		for name, text := range foreign {
			must(0, os.WriteFile(filepath.Join(dir, name), text, 0o600))
		}
		// after lets hours pass, runs the timer, and returns the hours of the day at which the remaining backups were saved.
		after := func(hours time.Duration) (saved []string, err error) {
			time.Sleep(hours * time.Hour)
			before, _ := os.ReadFile(last)
			err = s.Run(t.Context(), plane, last, io.Discard)
			if now, _ := os.ReadFile(last); !bytes.Equal(now, before) {
				must(0, os.Chtimes(last, time.Now(), time.Now())) // the kernel does not know the virtual time
			}
			for _, e := range must(os.ReadDir(dir)) {
				if foreign[e.Name()] == nil {
					saved = append(saved, e.Name()[len("planet-master02-20000101T"):][:2])
				}
			}
			return saved, err
		}
		for _, step := range []struct {
			hours time.Duration
			want  []string
		}{{0, []string{"00"}}, {5, []string{"00"}}, {1, []string{"00", "06"}}, {7, []string{"06", "13"}}} {
			if got, err := after(step.hours); err != nil || !slices.Equal(got, step.want) {
				t.Fatalf("backups of the hours %q, %v; want %q", got, err, step.want)
			}
		}
		newest := filepath.Join(dir, "planet-master02-20000101T130000Z.age")
		if _, err := Open(newest, key); err != nil {
			t.Errorf("the last backup: %v", err)
		}
		damaged := must(os.ReadFile(newest))
		damaged[len(damaged)-1]++
		must(0, os.WriteFile(newest, damaged, 0o600))
		if got, err := after(1); err != nil || !slices.Equal(got, []string{"13", "14"}) {
			t.Errorf("after damage that keeps the size: %q, %v", got, err)
		}
		s.changed = time.Now().Add(time.Minute)
		if got, err := after(1); err != nil || !slices.Equal(got, []string{"14", "15"}) {
			t.Errorf("with new settings: %q, %v", got, err)
		}
		plane.(*hosttest.Fake).On("kubectl * /readyz", kubetest.Exits(1, "refused"))
		if got, err := after(6); err == nil || !slices.Equal(got, []string{"14", "15"}) {
			t.Errorf("without the API: %q, %v", got, err)
		}
		for name, text := range foreign {
			if got, err := os.ReadFile(filepath.Join(dir, name)); !bytes.Equal(got, text) {
				t.Errorf("%s has changed: %v", name, err)
			}
		}
	})
}

func TestShellFindsADamagedBackup(t *testing.T) {
	file, last := filepath.Join(t.TempDir(), "a backup"), filepath.Join(t.TempDir(), "last")
	must(0, os.WriteFile(file, []byte("good"), 0o600))
	noted := must(lastFileContent(file))
	withoutSum, _, _ := bytes.Cut(noted, []byte("\n"))
	for _, c := range []struct {
		last, backup string
		intact       bool
	}{{string(noted), "good", true}, {string(noted), "evil", false}, {string(withoutSum) + "\n", "good", true}} {
		must(0, os.WriteFile(last, []byte(c.last), 0o600))
		must(0, os.WriteFile(file, []byte(c.backup), 0o600))
		err := exec.CommandContext(t.Context(), "sh", "-c", strings.ReplaceAll(LastIsIntact, LastFile, last)).Run()
		if (err == nil) != c.intact {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
