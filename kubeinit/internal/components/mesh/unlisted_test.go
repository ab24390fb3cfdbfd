package mesh

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// Hosts are added to the inventory and deleted, and other administrators enrol members, also under names and addresses that
// were the cluster's. After each run, the mesh has the hosts of the inventory and the members of the others.
func TestMembersConvergeToTheInventory(t *testing.T) {
	testwait.Long(t)
	for seed := range uint64(8) {
		r := rand.New(rand.NewPCG(seed, 0))
		c := newCloud(t)
		c.mustJoin()
		var foreign []string
		for range 12 {
			n := r.IntN(4)
			name, address := fmt.Sprint("n", n), netip.AddrFrom4([4]byte{10, 77, 1, byte(n + 1)})
			switch {
			case c.inv.Host(name) != nil:
				c.inv.Hosts = slices.DeleteFunc(c.inv.Hosts, func(h inventory.Host) bool { return h.Name == name })
				delete(c.hosts, name)
			case slices.Contains(foreign, name):
			case r.IntN(3) == 0:
				foreign = append(foreign, name)
				c.members[name] = []string{hostPrefix(address).String()}
			default:
				c.hosts[name] = &meshHost{actiontest.New(name), c.meshFake}
				c.inv.Hosts = append(c.inv.Hosts, inventory.Host{Name: name, Site: "nyc", NodeIP: address, Roles: []inventory.Role{inventory.Worker}})
				c.mustJoin()
			}
			unlisted, err := FindUnlisted(t.Context(), c.inv, c.hosts, nil)
			if err != nil {
				t.Fatal(err)
			}
			for _, u := range unlisted {
				if err := u.Revoke(t.Context(), c.inv, c.hosts); err != nil {
					t.Fatal(err)
				}
			}
			want := slices.Sorted(slices.Values(slices.AppendSeq(slices.Clone(foreign), maps.Keys(c.hosts))))
			if got := slices.Sorted(maps.Keys(c.members)); !slices.Equal(got, want) {
				t.Fatalf("seed %d: members %q, want %q", seed, got, want)
			}
		}
	}
}

// A restore may lose the record.
func TestDecisionsProveAMemberWithoutARecord(t *testing.T) {
	c := newCloud(t)
	c.mustJoin()
	d := &plan.Decisions{MemberRanges: map[string]netip.Prefix{}, Lent: map[string]plan.LentNode{"lent": {}}}
	for i, name := range []string{"node", "failed", "other-cluster", "lent", "revoked"} {
		d.MemberRanges[name] = netip.MustParsePrefix(fmt.Sprintf("10.128.%d.0/24", i))
	}
	c.members["node"] = []string{"10.77.1.1/32", "10.128.0.0/24"}
	c.members["failed"] = []string{"10.77.1.2/32"}
	c.members["other-cluster"] = []string{"10.77.1.3/32", "10.200.0.0/24"}
	c.members["lent"] = []string{"10.128.3.0/24"}
	got, err := FindUnlisted(t.Context(), c.inv, c.hosts, d)
	if want := []Unlisted{{"failed", false, "a"}, {"node", true, "a"}}; err != nil || !slices.Equal(got, want) {
		t.Fatalf("got %v, %v; want %v", got, err, want)
	}
	if err := got[0].Revoke(t.Context(), c.inv, c.hosts); err == nil || c.members["failed"] == nil {
		t.Error("a member is revoked without proof")
	}
}
