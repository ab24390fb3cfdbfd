package cluster

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func TestUnlistedMemberIsRevokedOnlyWithConsentAndOutsideTheCluster(t *testing.T) {
	const (
		nodes   = "kubectl * get nodes *"
		members = "kubectl * member list *"
	)
	yes := Options{Yes: true}
	for _, tt := range []struct {
		name    string
		apply   Apply
		change  func(*site, *session)
		revoked bool
		says    string
	}{
		{name: "consent", apply: Apply{Options: yes}, revoked: true, says: "will be lost: the membership of old"},
		{name: "no consent", says: "will be lost: the membership of old"},
		{name: "saved plan", apply: Apply{Options: yes, Plan: "saved"}, says: "apply revokes it"},
		{name: "limit", apply: Apply{Options: Options{Yes: true, Selection: Selection{Limit: []string{"n1"}}}}, says: "apply revokes it"},
		{name: "restore", apply: Apply{Options: yes}, change: func(_ *site, s *session) { s.restoring = true }},
		{name: "Node", apply: Apply{Options: yes}, says: "while it is a Node", change: func(on *site, _ *session) {
			on.fakes["m1"].OnOutput(nodes, "m1\nold\n")
		}},
		{name: "etcd member", apply: Apply{Options: yes}, says: "or an etcd member", change: func(on *site, _ *session) {
			on.fakes["m1"].OnOutput(members, `{"members": [{"ID": 1, "name": "m1"}, {"ID": 2, "name": "old"}]}`)
		}},
		{name: "no answer", apply: Apply{Options: yes}, says: "the cluster may need it", change: func(on *site, _ *session) {
			on.fakes["m1"].On(nodes, kubetest.Exits(1, "forbidden"))
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			on := newSite(t, "1.36")
			on.inv.Sites[0].Mesh = inventory.MeshNode
			on.write("/var/lib/meshd/kubeinit-members", "n1 192.168.10.11\nold 192.168.10.99\n", "m1")
			on.installed("m1")
			m1 := on.fakes["m1"]
			m1.OnOutput("*", "")
			m1.OnOutput("sh -c * kubeinit-look *", "state address issuer")
			m1.OnOutput("meshd status --json", `{"self": {"gateway": "m1", "issuer": true}}`)
			m1.OnOutput("meshd grants --json", `{"members": [{"gateway": "old", "site": "old", "prefixes": ["192.168.10.99/32"]}]}`)
			m1.OnOutput(nodes, "m1\n")
			m1.OnOutput(members, `{"members": [{"ID": 1, "name": "m1"}]}`)
			s, out := on.session(Consent{})
			s.console.Confirm = func(string, string) error { return errors.New("declined") }
			if tt.change != nil {
				tt.change(on, s)
			}
			err := tt.apply.revokeUnlisted(t.Context(), s)
			revoked := slices.Contains(m1.Calls(), "meshd remove --yes old")
			if revoked != tt.revoked || (err == nil) != tt.apply.Yes || !strings.Contains(out.String(), tt.says) {
				t.Errorf("revoked %t, %v; want %q in\n%s", revoked, err, tt.says, out)
			}
		})
	}
}
