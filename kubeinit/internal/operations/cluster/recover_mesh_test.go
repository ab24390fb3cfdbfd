package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

func TestLostRootCAIsReplacedOnlyWithConsentAndTheNextSecretIsKept(t *testing.T) {
	const (
		name   = "planet-5f5f5f5f5f5f5f5f"
		output = "/var/lib/meshd/kubeinit-recovery"
	)
	declined := errors.New("declined")
	old := strings.Repeat("a", 43)
	next := strings.Repeat("b", 43)
	for _, tt := range []struct {
		name      string
		file, yes bool
		joins     bool // an issuer is left, and a host is not in the mesh
		from      *backup.Backup
		want      []string
	}{
		{name: "no secret", yes: true},
		{name: "declined", file: true, want: []string{old}},
		{name: "declined before a host joins", file: true, joins: true, want: []string{old}},
		{name: "file", file: true, yes: true, want: []string{old, next}},
		{name: "backup of another workstation", yes: true, from: &backup.Backup{Decisions: &plan.Decisions{}, Info: backup.Info{MeshSecrets: []string{old}}}, want: []string{next}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			on := newSite(t, "1.36")
			on.inv.Sites[0].Mesh = inventory.MeshNode
			status := func(gateway string, issuer bool) {
				on.fakes[gateway].OnOutput("meshd status --json",
					fmt.Sprintf(`{"mesh": {"name": "planet", "id": "5f5f5f5f5f5f5f5f00"}, "self": {"gateway": %q, "issuer": %t}}`, gateway, issuer))
			}
			for gateway, f := range on.fakes {
				f.OnOutput("sh -c * kubeinit-look *", "state address")
				status(gateway, false)
			}
			if tt.joins {
				status("m2", true)
				on.fakes["n1"].OnOutput("sh -c * kubeinit-look *", "")
			}
			on.fakes["m1"].On("sh -c * kubeinit-recover", func(context.Context, hosttest.Call) hosttest.Result {
				on.write(output, "\n  "+next+"\n", "m1")
				status("m1", true)
				return hosttest.Result{}
			})
			s, out := on.session(Consent{})
			s.file = on.file
			s.console.Confirm = func(string, string) error { return declined }
			if tt.file {
				if _, err := saveRecoverySecret(s.file, name, old); err != nil {
					t.Fatal(err)
				}
			}
			err := (&Apply{Options: Options{Yes: tt.yes}}).convergeMesh(t.Context(), s, tt.from)
			// With consent, the run goes on until the fake hosts lack a command.
			if got, _ := s.meshSecretsForBackup(t.Context()); errors.Is(err, declined) == tt.yes || !slices.Equal(got, tt.want) {
				t.Errorf("secrets %q, want %q: %v\n%s", got, tt.want, err, out)
			}
			if tt.file && !strings.Contains(out.String(), "will be lost: the present recovery secret") {
				t.Errorf("the loss is not named:\n%s", out)
			}
			if _, left := on.fakes["m1"].Files()[output]; left || strings.Contains(out.String(), next) {
				t.Error("the host or the output has the next secret")
			}
		})
	}
}

// Only the worker n1 is left. The control planes count as joined once an issuer exists.
func TestRestoreMovesTheRootCAFromTheWorkerToAControlPlane(t *testing.T) {
	const name = "planet-5f5f5f5f5f5f5f5f"
	secrets := []string{strings.Repeat("a", 43), strings.Repeat("b", 43), strings.Repeat("c", 43)}
	on := newSite(t, "1.36")
	on.inv.Sites[0].Mesh = inventory.MeshNode
	set := func(gateway, files string, issuer bool) {
		on.fakes[gateway].OnOutput("sh -c * kubeinit-look *", "state address "+files)
		on.fakes[gateway].OnOutput("meshd status --json",
			fmt.Sprintf(`{"mesh": {"name": "planet", "id": "5f5f5f5f5f5f5f5f00"}, "self": {"gateway": %q, "issuer": %t}}`, gateway, issuer))
	}
	var events []string
	for gateway, f := range on.fakes {
		f.OnOutput("sh -c * kubeinit-look *", "")
		f.On("sh -c * kubeinit-recover", func(_ context.Context, c hosttest.Call) hosttest.Result {
			if got := strings.TrimSpace(c.Stdin); got != secrets[len(events)] {
				t.Errorf("%s gets the secret %s after %q", gateway, got, events)
			}
			events = append(events, "root CA on "+gateway)
			on.write("/var/lib/meshd/kubeinit-recovery", "\n  "+secrets[len(events)]+"\n", gateway)
			for _, plane := range []string{"m1", "m2", "m3"} {
				set(plane, "", false)
			}
			set("n1", "root had-root", false)
			set(gateway, "root had-root", true)
			return hosttest.Result{}
		})
		f.On("sh -c * kubeinit-delete-keys", func(context.Context, hosttest.Call) hosttest.Result {
			events = append(events, "no keys on "+gateway)
			return hosttest.Result{}
		})
	}
	set("n1", "", false)
	s, out := on.session(Consent{})
	s.file, s.restoring = on.file, true
	before := s.inspectMesh(t.Context())
	if err := s.replaceRoot(t.Context(), before, secrets[:1]); err != nil {
		t.Fatal(err)
	}
	err := new(Apply).convergeRoot(t.Context(), s, before, secrets[:1], nil)
	if want := []string{"root CA on n1", "root CA on m1", "no keys on n1"}; err != nil || !slices.Equal(events, want) {
		t.Errorf("got %q, want %q: %v\n%s", events, want, err, out)
	}
	if got := s.readRecoverySecrets(name); !slices.Equal(got, secrets[1:]) {
		t.Errorf("the workstation has the secrets %q", got)
	}
}

func TestRestoreRevokesOnlyControlPlanesThatDoNotReturn(t *testing.T) {
	on := newSite(t, "1.36")
	then := on.decide()
	on.inv.Host("m2").NodeIP = on.inv.Host("n1").NodeIP
	now := withoutHosts(on.inv, []string{"m3", "n1"})
	if lost := lostMembers(now, &then); len(lost) > 0 {
		t.Errorf("hosts that were never members: %v", lost)
	}
	then.MemberRanges = then.NodeRanges
	lost := lostMembers(now, &then)
	if len(lost) != 2 || lost[0].NodeIP != then.NodeAddresses["m2"] || lost[1].Name != "m3" {
		t.Errorf("got %v, want m2 with its former address, and m3", lost)
	}
	s, _ := on.session(Consent{})
	s.console.Confirm = func(string, string) error { return errors.New("declined") }
	if err := new(Apply).confirmRevocation(t.Context(), s, lost); err == nil {
		t.Error("the restore continues without consent")
	}
}

func TestSplitMeshGetsItsAddressesBeforeThePreflightChecks(t *testing.T) {
	on := newSite(t, "1.36")
	on.inv.Sites[0].Mesh = inventory.MeshNode
	for i, h := range on.inv.Hosts {
		on.inv.Hosts[i].SSH.Address = fmt.Sprint("192.168.99.", i+1)
		on.fakes[h.Name].OnOutput("sh -c * kubeinit-look *", "state address")
		on.fakes[h.Name].OnOutput("meshd status --json", fmt.Sprintf(`{"mesh": {"name": "planet"}, "self": {"gateway": %q}}`, h.Name))
	}
	declined := errors.New("declined")
	s, out := on.session(Consent{})
	s.console.Confirm = func(string, string) error { return declined }
	err := new(Apply).convergeMesh(t.Context(), s, nil)
	if !errors.Is(err, declined) || !strings.Contains(out.String(), "192.168.99.4:17946") {
		t.Errorf("apply: %v\n%s", err, out)
	}
	if err := (&Apply{Plan: "saved"}).convergeMesh(t.Context(), s, nil); err == nil || !strings.Contains(err.Error(), "out of date") {
		t.Errorf("apply --plan: %v", err)
	}
	for name, f := range on.fakes {
		if len(f.Files()) > 0 {
			t.Errorf("%s has changed without consent: %v", name, f.Files())
		}
	}
}
