package mesh

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh/meshstatus"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// randomMesh is a running mesh of up to six hosts in up to three sites. The first host is a control plane, and the only issuer.
func randomMesh(r *rand.Rand) State {
	inv := &inventory.Inventory{Cluster: inventory.Cluster{Name: "lab"}}
	for i := range 1 + r.IntN(3) {
		inv.Sites = append(inv.Sites, inventory.Site{Name: fmt.Sprint("s", i), Mesh: inventory.MeshNode})
	}
	for i := range 2 + r.IntN(5) {
		role := inventory.Worker
		if i == 0 || r.IntN(3) == 0 {
			role = inventory.ControlPlane
		}
		site := inv.Sites[r.IntN(len(inv.Sites))].Name
		inv.Hosts = append(inv.Hosts, inventory.Host{Name: fmt.Sprint("h", i), Site: site, Roles: []inventory.Role{role}})
	}
	s := State{inv: inv}
	for i := range inv.Hosts {
		l := &hostState{host: &inv.Hosts[i], member: true, inMesh: true, status: &meshstatus.Status{}}
		l.status.Mesh.Name = "lab"
		l.status.Self.Gateway = l.host.Name
		for _, peer := range inv.Hosts {
			l.status.Peers = append(l.status.Peers, meshstatus.Peer{Gateway: peer.Name, State: "unreachable"})
		}
		s.seen = append(s.seen, l)
	}
	s.appoint("h0")
	s.seen[0].hasRootKey = true
	return s
}

func (s State) appoint(name string) {
	for _, l := range s.seen {
		l.issuer = l.issuer || l.host.Name == name
		l.status.Self.Issuers = append(l.status.Self.Issuers, name)
	}
}

func TestIssuersShareNoSiteIfAnotherSiteExists(t *testing.T) {
	for seed := range uint64(300) {
		s := randomMesh(rand.New(rand.NewPCG(seed, 0)))
		s.appoint(secondIssuer(s.inv, s.seen, s.seen[0]))
		issuers := s.Issuers()
		planes := s.inv.With(inventory.ControlPlane)
		isWorker := func(name string) bool { return !s.inv.Host(name).IsControlPlane() }
		if slices.ContainsFunc(issuers, isWorker) {
			t.Errorf("seed %d: a worker is among %q", seed, issuers)
		}
		if len(issuers) != min(2, len(planes)) || secondIssuer(s.inv, s.seen, s.seen[0]) != "" || len(s.IssuerProblems()) > 0 {
			t.Fatalf("seed %d: issuers %q, problems %v", seed, issuers, s.IssuerProblems())
		}
		site := s.inv.Hosts[0].Site
		otherSite := slices.ContainsFunc(planes, func(h *inventory.Host) bool { return h.Site != site })
		if otherSite && s.inv.Host(issuers[1]).Site == site {
			t.Errorf("seed %d: %q share site %s", seed, issuers, site)
		}
	}
}

func TestOnlyAControlPlaneBecomesAThirdIssuer(t *testing.T) {
	for seed := range uint64(300) {
		s := randomMesh(rand.New(rand.NewPCG(seed, 0)))
		site := s.inv.Hosts[0].Site
		s.inv.Hosts[1].Site, s.inv.Hosts[1].Roles = site, []inventory.Role{inventory.ControlPlane}
		s.appoint("h1")
		otherSite := slices.ContainsFunc(s.inv.Hosts, func(h inventory.Host) bool { return h.Site != site && h.IsControlPlane() })
		if warns := len(s.IssuerProblems()) > 0; warns != otherSite {
			t.Errorf("seed %d: problems %v", seed, s.IssuerProblems())
		}
		want := ""
		if at := slices.IndexFunc(s.inv.Hosts, func(h inventory.Host) bool { return h.Site != site && h.IsControlPlane() }); at >= 0 {
			want = s.inv.Hosts[at].Name
		}
		if got := secondIssuer(s.inv, s.seen, s.seen[0]); got != want {
			t.Errorf("seed %d: got %q, want %q", seed, got, want)
		}
	}
}

// All control planes are reinstalled, and some workers are down, or unreachable only over SSH.
func TestWorkersThatAreDownStopNoRestore(t *testing.T) {
	for seed := range uint64(1000) {
		r := rand.New(rand.NewPCG(seed, 0))
		s := randomMesh(r)
		second := secondIssuer(s.inv, s.seen, s.seen[0])
		s.appoint(second)
		issuerDown := false
		var down []string
		s.seen = slices.DeleteFunc(s.seen, func(l *hostState) bool {
			if l.host.IsControlPlane() {
				*l = hostState{host: l.host, member: true}
			} else if r.IntN(2) == 0 {
				down = append(down, l.host.Name)
				issuerDown = issuerDown || l.issuer
			}
			return slices.Contains(down, l.host.Name)
		})
		if len(s.running()) == 0 {
			continue // Find founds a new mesh
		}
		if r.IntN(2) == 0 {
			for i, p := range s.running()[0].status.Peers {
				if slices.Contains(down, p.Gateway) {
					s.running()[0].status.Peers[i].State = "up"
				}
			}
		}
		if s.ForRestore().NewRootHost() == "" {
			t.Errorf("seed %d: no host replaces the root CA while %q are down", seed, down)
		}
		if got := s.NewRootHost(); (got == "") != issuerDown {
			t.Errorf("seed %d: apply chooses %q while %q are down, and %s is an issuer", seed, got, down, second)
		}
	}
}
