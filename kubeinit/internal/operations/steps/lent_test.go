package steps

import (
	"bytes"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// newLending is the operator's input with the lent nodes lab7, beside node03, and lagos1, which is its own gateway.
func newLending(t *testing.T) Input {
	t.Helper()
	in := newInput(t, func(i *inventory.Inventory) {
		i.Sites = append(i.Sites, inventory.Site{Name: "lagos", Mesh: inventory.MeshNode})
	})
	for _, err := range []error{
		in.Decisions.Lend(in.Inventory, "lab7", in.Inventory.Host("node03").Site, netip.MustParseAddr("192.168.30.57")),
		in.Decisions.Lend(in.Inventory, "lagos1", "lagos", netip.Addr{}),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	return in
}

func invitationText(t *testing.T, in Input, name string) []byte {
	t.Helper()
	i := lent.Invitation{CA: kubetest.NewCA(t).PEM(), Token: "abcdef.0123456789abcdef", Config: lent.NewConfig(in.Inventory, in.Decisions, name)}
	if i.Config.Node().InMesh() {
		i.Ticket = "pm1-ticket"
	}
	return i.Encode()
}

// ownerSteps returns the steps that an invitation file leads to.
func ownerSteps(text []byte) ([]phase.Step, error) {
	i, err := lent.DecodeInvitation(text)
	if err != nil {
		return nil, err
	}
	name, limits := i.Config.Name, lent.Resources{MilliCPU: 1000, Memory: 1 << 30}
	return LentNode(Input{
		Inventory: &i.Config.Inventory, Decisions: i.Config.Decisions, Hosts: map[string]host.Host{name: hosttest.NewFake(name)},
		Containerd: map[string]semver.Version{name: {Major: 1, Minor: 6, Patch: 20}},
		Program:    func(string) Program { return Program(kubetest.Program()) },
		Owner:      &Owner{Settings: &lent.Settings{Config: i.Config, Limits: limits}, Capacity: limits, Invitation: i, Meshd: kubetest.Program()},
	})
}

func TestOwnerChangesOnlyTheLentServer(t *testing.T) {
	in := newLending(t)
	for name, inMesh := range map[string]bool{"lab7": false, "lagos1": true} {
		all, err := ownerSteps(invitationText(t, in, name))
		if err != nil {
			t.Fatal(err)
		}
		var ids []string
		for _, s := range all {
			if ids = append(ids, strings.Replace(s.ID, "/"+name+"/", "/", 1)); s.Host != name {
				t.Errorf("%s has the step %s", name, s.ID)
			}
			if m, ok := s.Action.(*member); ok {
				d := kubeadm.Discovery{File: "/discovery", Client: kubeadm.KeyPair{Key: []byte("key")}}
				if text, err := kubeadm.Join(m.credentials.cluster, m.node, d); err != nil || !bytes.Contains(text, []byte(lent.KubeletConfigDir)) {
					t.Errorf("%s: kubeadm's configuration: %v\n%s", name, err, text)
				}
			}
		}
		if slices.Contains(ids, "mesh/membership") != inMesh {
			t.Errorf("%s: steps %v, want a mesh membership: %v", name, ids, inMesh)
		}
		// The node gets no pod before its limits are in effect.
		last := -1
		for _, id := range []string{"mesh/invitation", "prepare/containerd", "join/kubeadm", "policy/limits", "podnet/10-planetmesh.conflist"} {
			at := slices.Index(ids, id)
			if at <= last {
				t.Errorf("%s: %s is missing or too early in %v", name, id, ids)
			}
			last = at
		}
	}
}

func TestOnlyTheGatewayNeedsARouteToALentNode(t *testing.T) {
	in := newLending(t)
	with := podnet.NetworkOf(in.Inventory, in.Decisions)
	n := in.Decisions.Lent["lab7"]
	set, err := podnet.RouteSetOf(with, n.Site)
	if err != nil || !slices.Contains(set.LAN, podnet.LANRoute{Prefix: n.Pods, Via: n.Address}) {
		t.Errorf("route set %v: %v", set, err)
	}
	in.Decisions.Lent = nil
	got, err := podnet.Routes(with, "node03")
	want, _ := podnet.Routes(podnet.NetworkOf(in.Inventory, in.Decisions), "node03")
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("routes of node03: %v (%v), want %v", got, err, want)
	}
}

func TestApplyReachesLentNodesOnlyThroughTheAPI(t *testing.T) {
	in := newLending(t)
	in.Lent = []lent.Record{{Config: lent.Config{Name: "lab7"}, State: lent.Joined}, {Config: lent.Config{Name: "lagos1"}, State: lent.Open}}
	var got []string
	for _, s := range mustAll(t, in) {
		if strings.Contains(s.ID, "lab7") || strings.Contains(s.ID, "lagos1") {
			got = append(got, strings.Replace(s.ID, in.Decisions.First, "FIRST", 1))
		}
	}
	if want := []string{"policy/FIRST/lent-lab7", "policy/FIRST/labels-lab7", "policy/FIRST/lent-lagos1"}; !slices.Equal(got, want) {
		t.Errorf("steps %v, want %v", got, want)
	}
}

// A renamed key is a missing field.
func TestDamagedInvitationGivesStepsOrAnError(t *testing.T) {
	in, random := newLending(t), rand.New(rand.NewPCG(1, 2))
	text, refused := invitationText(t, in, "lab7"), 0
	for range 300 {
		damaged := bytes.Clone(text)
		damaged[random.IntN(len(damaged))] = "x0"[random.IntN(2)]
		if all, err := ownerSteps(damaged); err != nil {
			refused++
		} else if len(all) == 0 {
			t.Fatalf("neither steps nor an error for %s", damaged)
		}
	}
	if refused == 0 {
		t.Error("no damage was noticed")
	}
}

func FuzzInvitation(f *testing.F) {
	f.Add(mustRead(f, "testdata/invitation.json"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if all, err := ownerSteps(text); err == nil && len(all) == 0 {
			t.Error("neither steps nor an error")
		}
	})
}

// Owners keep such files, and upgrade kubeinit in between.
func TestInvitationOfFormat1IsRead(t *testing.T) {
	if _, err := ownerSteps(mustRead(t, "testdata/invitation.json")); err != nil {
		t.Error(err)
	}
}

func mustRead(tb testing.TB, file string) []byte {
	tb.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		tb.Fatal(err)
	}
	return text
}
