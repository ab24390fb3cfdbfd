package command

import (
	"maps"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/steps"
)

// Kubernetes 1.38 gives up containerd 1.
func TestContainerdIsRenewedWhereTheReleaseMustHaveIt(t *testing.T) {
	for _, tt := range []struct {
		name      string
		source    inventory.Source
		mode      string
		minor     int
		candidate string
		want      string // version, or a part of the error
	}{
		{"it may stay", inventory.SourceAPT, inventory.ContainerdManaged, 37, "2.1.4~ds1-3", ""},
		{"from the archive", inventory.SourceAPT, inventory.ContainerdManaged, 38, "2.1.4~ds1-3", "2.1.4~ds1-3"},
		{"the archive has none", inventory.SourceAPT, inventory.ContainerdManaged, 38, "1.7.24~ds1-6", "source apt has no newer one"},
		{"left to others", inventory.SourceAPT, inventory.ContainerdExisting, 38, "2.1.4~ds1-3", "needs 2.0 or later"},
		{"preinstalled", inventory.SourcePreinstalled, inventory.ContainerdManaged, 38, "2.1.4~ds1-3", "needs 2.0 or later"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			inv := newInventory(tt.source, "1.37", "")
			inv.Cluster.Containerd.Mode = tt.mode
			m := hosttest.NewFake("m")
			m.OnOutput("apt-cache policy containerd", "containerd:\n  Installed: 1.7.24~ds1-6\n  Candidate: "+tt.candidate+"\n")
			s := &supply{inv: inv, hosts: map[string]host.Host{"m": m}}
			in := steps.Input{Containerd: map[string]containerd.Version{"m": {Major: 1, Minor: 7, Patch: 24}}}
			got, err := s.renewed(t.Context(), &in, tt.minor)
			if err != nil {
				if tt.want == "" || !strings.Contains(err.Error(), tt.want) {
					t.Errorf("refused with %v, want %q", err, tt.want)
				}
				return
			}
			want := map[string]string{}
			if tt.want != "" {
				want["m"] = tt.want
			}
			if !maps.Equal(got, want) || (in.Containerd["m"].Major == 2) != (tt.want != "") {
				t.Errorf("renewed %v, want %v; then %v", got, want, in.Containerd)
			}
		})
	}
}

func TestProgramsOfTheNewVersionAreNoFaultOfAnUpgrade(t *testing.T) {
	other := preflight.Fault{ID: "swap-on", Hosts: []string{"a"}}
	if got := notYet([]preflight.Fault{other}); len(got) != 1 {
		t.Errorf("got %+v", got)
	}
	got := notYet([]preflight.Fault{{ID: "package-version", Hosts: []string{"a", "b"}}, other, {ID: "package-version", Hosts: []string{"b"}}})
	if len(got) != 2 || got[0].ID != "swap-on" || !strings.HasSuffix(got[1].Text, ": a, b") || !strings.Contains(got[1].Cure, "packages or bundle") {
		t.Errorf("got %+v", got)
	}
}
