package steps

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
)

func TestFirstHostThatCameBackJoins(t *testing.T) {
	master01, master02 := hosttest.NewFake("master01"), hosttest.NewFake("master02")
	a := kube.NewClient(kubetest.Planes(master01, master02))
	first := &member{api: a, node: kubeadm.Node{Name: "master01"}, first: true}
	second := &member{api: a, node: kubeadm.Node{Name: "master02"}}
	want := func(m *member, want string) {
		t.Helper()
		if got, err := m.verb(t.Context()); err != nil || got != want {
			t.Errorf("%s: kubeadm %s, %v; want %s", m.node.Name, got, err, want)
		}
	}
	want(first, "init")
	want(second, "join")
	// What an init left that was killed is no cluster to join.
	if err := master01.WriteFile(t.Context(), kube.AdminConf, []byte("a"), 0o600); err != nil {
		t.Fatal(err)
	}
	want(first, "init")
	if err := master02.WriteFile(t.Context(), kube.AdminConf, []byte("a"), 0o600); err != nil {
		t.Fatal(err)
	}
	want(first, "join")
}

func TestNoClusterIsMadeWhileAControlPlaneDoesNotAnswer(t *testing.T) {
	lost := hosttest.NewFake("master02")
	lost.Break(func(string, string) error { return errors.New("connection reset") })
	a := kube.NewClient(kubetest.Planes(hosttest.NewFake("master01"), lost))
	m := &member{api: a, node: kubeadm.Node{Name: "master01"}, first: true}
	if got, err := m.verb(t.Context()); err == nil {
		t.Errorf("kubeadm %s although the state of master02 is unknown", got)
	}
}

func TestJoinOfAControlPlaneEndsWithItsLabel(t *testing.T) {
	h := kubetest.NewPlane(t, "master01")
	m := &member{api: kube.NewClient(kubetest.Planes(h)), node: kubeadm.Node{Name: "master02", ControlPlane: true}}
	for says, want := range map[string]bool{
		"": false,
		`192.168.20.101 {"kubernetes.io/os":"linux"}`:                                                   false,
		`192.168.20.101 {"kubernetes.io/os":"linux","node-role.kubernetes.io/control-plane":""}` + "\n": true,
		` {"node-role.kubernetes.io/control-plane":""}`:                                                 false,
	} {
		h.OnOutput("kubectl *", says)
		if got, err := m.finished(t.Context()); err != nil || got != want {
			t.Errorf("%q: finished %t, %v; want %t", says, got, err, want)
		}
	}
	h.OnOutput("kubectl *", "192.168.20.101 no labels")
	if got, err := m.finished(t.Context()); err == nil {
		t.Errorf("took %t out of what is no answer", got)
	}
}

// Hosts join with the secrets that init has made known; in a cluster of an earlier
// run they are made known first.
func TestHostsJoinWithSecretsThatTheClusterKnows(t *testing.T) {
	ca := kubetest.NewCA(t).PEM()
	for _, initialised := range []bool{true, false} {
		b, err := NewBuilder(newInput(t, nil))
		if err != nil {
			t.Fatal(err)
		}
		h := kubetest.NewPlane(t, "master01")
		b.api = kube.NewClient(kubetest.Planes(h))
		a := b.initialise()
		if err := h.WriteFile(t.Context(), "/etc/kubernetes/pki/ca.crt", ca, 0o644); err != nil {
			t.Fatal(err)
		}
		h.OnOutput("kubectl * apply *", "")
		h.OnOutput("kubeadm init phase upload-certs *", "")
		if _, err := a.config(a.node); err != nil {
			t.Fatal(err)
		}
		if initialised {
			a.markInitialised()
		}
		for range 2 {
			d, err := a.discovery(t.Context())
			if err != nil || d.Token != a.token || d.Key != a.key || string(d.CA) != string(ca) {
				t.Errorf("discovery %v", err)
			}
		}
		tokens := kubetest.Calls(h, "apply")
		uploads := len(slices.DeleteFunc(h.Calls(), func(c string) bool { return !strings.Contains(c, "upload-certs") }))
		if want := map[bool]int{true: 0, false: 1}[initialised]; tokens != want || uploads != want {
			t.Errorf("initialised %t: token made %d times, certificates uploaded %d times", initialised, tokens, uploads)
		}
	}
}
