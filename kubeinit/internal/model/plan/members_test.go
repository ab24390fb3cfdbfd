package plan

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// TestRangeOfAMemberStaysItsOwn: the mesh has granted it to the name of the host, and
// refuses it to others after that one has gone.
func TestRangeOfAMemberStaysItsOwn(t *testing.T) {
	const text = `cluster: {name: lab}
sites:
- {name: a, mesh: node}
- {name: b, mesh: node}
hosts:
- {name: m1, site: a, nodeIP: 10.77.0.1, roles: [control-plane], ssh: {address: 203.0.113.1}}
- {name: n1, site: b, nodeIP: 10.77.0.2, roles: [worker], ssh: {address: 203.0.113.2}}
`
	all := mustParse(t, text)
	d := mustDecide(t, all, measured(all, 20*ms, 1420), nil)
	was := d.NodeRanges["n1"]

	other := mustParse(t, strings.Replace(text, "name: n1", "name: n2", 1))
	d.Forget("n1", other)
	next := mustDecide(t, other, measured(other, 20*ms, 1420), &d)
	if got := next.NodeRanges["n2"]; !got.IsValid() || got.Overlaps(was) {
		t.Errorf("n2 has %v, and the mesh keeps %v for n1", got, was)
	}
	next.Forget("n2", all)
	if back := mustDecide(t, all, measured(all, 20*ms, 1420), &next); back.NodeRanges["n1"] != was {
		t.Errorf("n1 comes back and has %v, want %v", back.NodeRanges["n1"], was)
	}
	gone := mustParse(t, strings.NewReplacer("name: b", "name: c", "name: n1, site: b", "name: n3, site: c").Replace(text))
	for i := range gone.Sites {
		gone.Sites[i].Mesh = inventory.MeshMeshd // a block that a gateway announces as a whole
	}
	next.Forget("n1", gone)
	next.Forget("n2", gone)
	if got := mustDecide(t, gone, measured(gone, 20*ms, 1420), &next).PodBlocks["c"]; got.Overlaps(was) {
		t.Errorf("site c has the block %v, and the mesh keeps %v for n1", got, was)
	}
}

func TestOnlyANewClusterOrTheKeyClosesPorts(t *testing.T) {
	decide := func(keys string, earlier *Decisions) *Decisions {
		inv := mustParse(t, "cluster: {name: lab"+keys+`}
sites: [{name: a, mesh: node}]
hosts: [{name: m1, site: a, nodeIP: 10.77.0.1, roles: [control-plane, worker], ssh: {address: 203.0.113.1}}]`)
		d := mustDecide(t, inv, measured(inv, 20*ms, 1420), earlier)
		text, err := d.Encode()
		if err != nil {
			t.Fatal(err)
		}
		stored, err := DecodeDecisions(text)
		if err != nil {
			t.Fatal(err)
		}
		return stored
	}
	const names = ", externalNames: [203.0.113.1]"
	released := decide("", nil)
	released.Exposed = nil
	for name, tt := range map[string]struct {
		got  *Decisions
		want string
	}{
		"new":                {decide("", nil), "[]"},
		"second run":         {decide("", decide("", nil)), "[]"},
		"external name":      {decide(names, nil), "[api]"},
		"key beats name":     {decide(names+", expose: []", nil), "[]"},
		"key deleted":        {decide("", decide(", expose: [kubelet]", nil)), "[]"},
		"released":           {decide(names, released), "unfiltered"},
		"released, with key": {decide(", expose: [nodePorts]", released), "[nodePorts]"},
	} {
		got := "unfiltered"
		if tt.got.Exposed != nil {
			got = tt.got.Exposed.String()
		}
		if got != tt.want {
			t.Errorf("%s: got %s, want %s", name, got, tt.want)
		}
	}
}
