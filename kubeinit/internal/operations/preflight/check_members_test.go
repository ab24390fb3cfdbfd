package preflight

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/firewall"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/preflighttest"
)

// newMembers is the reference deployment in which node03 and node04 are members of the
// mesh themselves, in a site without a gateway.
func newMembers() *scenario {
	inv := preflighttest.Inventory()
	inv.Hosts = slices.DeleteFunc(inv.Hosts, func(h inventory.Host) bool { return h.Name == "gw30" })
	s := &inv.Sites[2]
	s.Mesh, s.Gateways, s.Prefixes = inventory.MeshNode, []string{"node03", "node04"}, nil
	for i, name := range s.Gateways {
		h := inv.Host(name)
		h.NodeIP = netip.AddrFrom4([4]byte{10, 77, 0, byte(3 + i)})
		h.SSH.Address = "203.0.113.9"
		s.Prefixes = append(s.Prefixes, netip.PrefixFrom(h.NodeIP, 32))
	}
	x := &scenario{inv, cleanReport(inv)}
	for i, name := range s.Gateways {
		m := &facts.Mesh{Site: name, Gateway: name, MTU: 1420, Announced: s.Prefixes[i : i+1]}
		for k, gateway := range []string{"gw10", "gw20"} {
			m.Routes = append(m.Routes, facts.MeshRoute{Prefix: inv.Sites[k].Prefixes[0], Site: inv.Sites[k].Name})
			m.Peers = append(m.Peers, facts.MeshPeer{Gateway: gateway, Site: inv.Sites[k].Name, State: "up"})
			g := x.facts(gateway).Mesh
			g.Routes = append(g.Routes, facts.MeshRoute{Prefix: s.Prefixes[i], Site: name})
			g.Peers = append(g.Peers, facts.MeshPeer{Gateway: name, Site: name, State: "up"})
		}
		x.facts(name).Mesh = m
	}
	return x
}

// summaries is what is found, by kind.
func (x *scenario) summaries() []string {
	var out []string
	for _, f := range Findings(x.r, x.inv) {
		out = append(out, f.ID.String()+": "+f.Text+" | "+f.Fix)
	}
	return out
}

func TestMembersOfTheMeshAreChecked(t *testing.T) {
	if got := newMembers().summaries(); len(got) > 0 {
		t.Errorf("all is well, and it says %q", got)
	}
	x := newMembers()
	for _, name := range []string{"node03", "node04"} {
		f := x.facts(name)
		f.Mesh = nil
		f.Addresses = slices.DeleteFunc(f.Addresses, func(a facts.Address) bool { return a.Prefix.Addr() == x.inv.Host(name).NodeIP })
	}
	x.r.Pairs = slices.DeleteFunc(x.r.Pairs, func(p Pair) bool {
		return strings.HasPrefix(p.From+p.To, "node03") || strings.Contains(p.From+p.To, "node04") || p.To == "node03"
	})
	for _, g := range []string{"gw10", "gw20"} { // they have not heard of them
		m := x.facts(g).Mesh
		m.Routes = slices.DeleteFunc(m.Routes, func(r facts.MeshRoute) bool { return r.Prefix.IsSingleIP() })
		m.Peers = slices.DeleteFunc(m.Peers, func(p facts.MeshPeer) bool { return strings.HasPrefix(p.Gateway, "node") })
	}
	want := []string{"mesh-outside: node03 and node04 are not in the mesh yet, so those paths are not measured | " +
		"kubeinit apply   # adds them to the mesh first; they need UDP port 17946 from each other"}
	if diff := cmp.Diff(want, x.summaries()); diff != "" {
		t.Errorf("before they join (-want +got):\n%s", diff)
	}
	gw10 := x.facts("gw10").Mesh
	gw10.Peers = append(gw10.Peers, facts.MeshPeer{Gateway: "node03", Site: "node03", State: "down"})
	if diff := cmp.Diff(want, x.summaries()); diff != "" {
		t.Errorf("before they join again (-want +got):\n%s", diff)
	}
	x = newMembers()
	x.facts("gw10").Mesh.ID, x.facts("gw10").Mesh.Name = strings.Repeat("5f", 32), "planet"
	x.facts("node04").Mesh.ID, x.facts("node04").Mesh.Name = strings.Repeat("77", 32), "other"
	want = []string{"mesh-foreign: node04 is a member of another mesh: other (7777777777), and gw10 is in planet (5f5f5f5f5f) | " +
		"on node04: systemctl disable --now meshd; meshd cleanup; " +
		"mv /var/lib/meshd /var/lib/meshd.old   # if that mesh is no longer needed; then it can join"}
	if diff := cmp.Diff(want, x.summaries()); diff != "" {
		t.Errorf("in another mesh (-want +got):\n%s", diff)
	}
	x = newMembers()
	x.facts("node04").Mesh = nil
	got := x.summaries()
	if !slices.Contains(got, "mesh-down: node04 is a member of the mesh, and meshd does not run there | on node04: systemctl start meshd && meshd status") {
		t.Errorf("meshd of node04 has stopped, and it says %q", got)
	}
}

// A host was revoked while it was down and absent from the inventory, and the inventory lists that host again.
func TestRevokedMemberIsReportedInPlaceOfItsMissingPaths(t *testing.T) {
	x := newMembers()
	revoked := x.facts("node04").Mesh
	revoked.Excluded, revoked.Announced, revoked.Routes, revoked.Peers = "removed", nil, nil, nil
	for _, gateway := range []string{"gw10", "gw20"} {
		m := x.facts(gateway).Mesh
		m.Routes = slices.DeleteFunc(m.Routes, func(r facts.MeshRoute) bool { return r.Site == "node04" })
		m.Peers = slices.DeleteFunc(m.Peers, func(p facts.MeshPeer) bool { return p.Site == "node04" })
	}
	x.both("node04", "*", cut)
	want := []string{"mesh-revoked: node04 is no longer a member of the mesh: removed | " +
		"kubeinit reset -f FILE node04 && kubeinit apply -f FILE"}
	if diff := cmp.Diff(want, x.summaries()); diff != "" {
		t.Errorf("findings (-want +got):\n%s", diff)
	}

	x.both("node03", "node01", cut)
	if got := x.summaries(); len(got) != 2 || got[0] != want[0] || !strings.HasPrefix(got[1], "path-missing: ") {
		t.Errorf("got %q, want the revocation and the missing path between two other hosts", got)
	}
}

func TestClosedPortOfMeshdIsNamedBeforeAnyHostJoins(t *testing.T) {
	closed := func(from, to string) Pair { return Pair{From: from, To: to, Sent: 20, Hops: -1} }
	open := func(from, to string) Pair { return Pair{From: from, To: to, Sent: 20, Received: 20, Hops: -1} }
	for name, tt := range map[string]struct {
		founds  bool
		outside []Pair
		want    string
	}{
		"all open":                  {true, []Pair{open("node04", "node03")}, ""},
		"the first one is closed":   {true, []Pair{closed("node04", "node03"), open("node03", "node04")}, ""},
		"a new mesh has no path":    {true, []Pair{closed("node04", "node03"), closed("node03", "node04")}, "mesh-port-closed: node04 and"},
		"one of two lets it in":     {false, []Pair{closed("node04", "node03"), open("node03", "node04")}, ""},
		"neither of two lets it in": {false, []Pair{closed("node04", "node03"), closed("node03", "node04")}, "mesh-port-closed: node04 and node03 do not reach each other on UDP port 17946"},
		"not measured":              {false, []Pair{{From: "node04", To: "node03", Error: "no answer"}, {From: "node03", To: "node04", Error: "no answer"}}, ""},
	} {
		x := newMembers()
		x.r.Outside = tt.outside
		if tt.founds {
			for i := range x.r.Hosts {
				if f := x.r.Hosts[i].Facts; f != nil {
					f.Mesh = nil
				}
			}
		}
		var got []string
		for _, s := range x.summaries() {
			if strings.HasPrefix(s, "mesh-port-closed") {
				got = append(got, s)
			}
		}
		if want := min(len(tt.want), 1); len(got) != want || want > 0 && !strings.HasPrefix(got[0], tt.want) {
			t.Errorf("%s: %q, want %q", name, got, tt.want)
		}
	}
}

// After a reset gateways go on announcing the pods that they were granted, and the next
// cluster of the same inventory gets the same ranges.
func TestPodsOfAClusterThatIsGoneDoNotOverlap(t *testing.T) {
	inv := preflighttest.Inventory()
	x := &scenario{inv, cleanReport(inv)}
	block := netip.MustParsePrefix("10.128.64.0/18")
	f := x.facts("gw20")
	f.Mesh.Announced = append(f.Mesh.Announced, block)
	other := x.facts("gw10")
	other.Routes = append(other.Routes, facts.Route{Prefix: block, Protocol: meshProtocol})
	other.Mesh.Routes = append(other.Mesh.Routes, facts.MeshRoute{Prefix: block, Site: "s20"})
	if got := x.summaries(); len(got) > 0 {
		t.Errorf("got %q", got)
	}
	f.Routes = append(f.Routes, facts.Route{Prefix: netip.MustParsePrefix("10.128.70.0/24"), Protocol: "static"}) // the prefix is in use
	if got := x.summaries(); len(got) == 0 || !strings.HasPrefix(got[0], "range-overlap") {
		t.Errorf("a network that is there: got %q", got)
	}
}

// Joining the mesh writes a journal, which proves nothing about Kubernetes on the host.
func TestJoiningTheMeshHidesNoFinding(t *testing.T) {
	for id, fault := range map[string]func(*facts.Facts){
		"leftovers": func(f *facts.Facts) { f.Leftovers = []string{"/etc/kubernetes/kubelet.conf", "/var/lib/etcd/member"} },
		"port-in-use": func(f *facts.Facts) {
			f.Listening = append(f.Listening, facts.Listener{Addr: netip.IPv6Unspecified(), Port: firewall.KubeletPort, Process: "kubelet"})
		},
		"range-overlap": func(f *facts.Facts) { // the default network of Google Cloud in us-central1
			f.Routes = append(f.Routes, facts.Route{Prefix: netip.MustParsePrefix("10.128.0.0/20"), Device: "ens4", Protocol: "dhcp"})
		},
	} {
		for _, ours := range []bool{false, true} {
			x := newMembers()
			fault(x.facts("node03"))
			x.facts("node03").Ours = ours
			if !slices.ContainsFunc(x.summaries(), func(s string) bool { return strings.HasPrefix(s, id+":") }) {
				t.Errorf("journal %t: no %s in %q", ours, id, x.summaries())
			}
		}
	}
}

func TestFixForAClosedMeshPortUsesTheHostsFirewall(t *testing.T) {
	x := newMembers()
	x.r.Outside = []Pair{{From: "node03", To: "node04", Sent: 20, Hops: -1}, {From: "node04", To: "node03", Sent: 20, Hops: -1}}
	x.facts("node04").InputFilters = []facts.Chain{{Family: "ip", Table: "filter", Chain: "INPUT"}}
	if summaries := strings.Join(x.summaries(), "\n"); !strings.Contains(summaries, "on node04: iptables -I INPUT -p udp --dport 17946 -j ACCEPT") {
		t.Error(summaries)
	}
}

func TestFixForLeftoversDeletesOnlyWhatItNames(t *testing.T) {
	x := newMembers()
	x.facts("node04").Leftovers = []string{"/var/lib/kubelet/config.yaml"}
	const want = "kubeadm reset -f --skip-phases=remove-etcd-member && rm -rf --one-file-system /var/lib/kubelet/config.yaml   #"
	if summaries := strings.Join(x.summaries(), "\n"); !strings.Contains(summaries, want) {
		t.Error(summaries)
	}
}

func TestHostMayJoinASiteThatHasAMember(t *testing.T) {
	x := newMembers()
	f := x.facts("node04")
	f.Mesh = nil
	f.Addresses = slices.DeleteFunc(f.Addresses, func(a facts.Address) bool { return a.Prefix.Addr() == x.inv.Host("node04").NodeIP })
	x.r.Pairs = slices.DeleteFunc(x.r.Pairs, func(p Pair) bool { return p.From == "node04" || p.To == "node04" })
	for _, g := range []string{"gw10", "gw20"} {
		m := x.facts(g).Mesh
		m.Routes = slices.DeleteFunc(m.Routes, func(r facts.MeshRoute) bool { return r.Site == "node04" })
		m.Peers = slices.DeleteFunc(m.Peers, func(p facts.MeshPeer) bool { return p.Site == "node04" })
	}
	if got := x.summaries(); len(got) != 1 || !strings.HasPrefix(got[0], "mesh-outside") {
		t.Errorf("findings: %q", got)
	}
}

func TestReinstalledHostMayJoinWhileTheRestOfItsSiteIsDown(t *testing.T) {
	x := newMembers()
	reinstalled := x.facts("node03")
	reinstalled.Mesh = nil
	reinstalled.Addresses = nil
	down := x.r.Host("node04")
	*down = HostReport{Name: down.Name, Site: down.Site, Reason: ReasonSkipped}
	for _, gateway := range []string{"gw10", "gw20"} {
		peers := x.facts(gateway).Mesh.Peers
		for i, p := range peers {
			if strings.HasPrefix(p.Gateway, "node") {
				peers[i].State = "down"
			}
		}
	}
	if got := strings.Join(x.summaries(), "\n"); strings.Contains(got, "mesh-no-route") {
		t.Errorf("the join is refused:\n%s", got)
	}
}
