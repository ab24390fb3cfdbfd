// Package raftexample tests hashicorp/raft in five cities, in virtual time. It uses only the public API.
package raftexample

import (
	"context"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/meshtest"
)

// kubectl planet runs examples/studies/etcd.yaml on the same file.
const cities = "../../../examples/studies/cities.json"

func TestRaftInFiveCities(t *testing.T) {
	meshtest.Run(t, cities, func(t *testing.T, p *meshtest.Planet) {
		servers := make(map[string]*server)
		for _, site := range p.Sites() {
			servers[site] = startServer(t, p.Gateway(site), site, p.Sites(), raft.NewInmemStore())
		}

		// A commit needs two followers, so it takes at least the RTT from the leader to its second nearest peer.
		least := map[string]time.Duration{"virginia": 120, "frankfurt": 200, "tokyo": 150, "sao-paulo": 200, "sydney": 200}
		first, took := commit(t, servers, "a")
		if t.Logf("%s commits in %v", first, took); took < least[first]*time.Millisecond {
			t.Errorf("want at least %dms", least[first])
		}

		p.Partition([]string{first})
		second, took := commit(t, servers, "b")
		if t.Logf("without %s, %s commits in %v", first, second, took); second == first {
			t.Error("a minority has committed")
		}
		p.Heal()

		p.Crash(second)
		check(t, servers[second].Shutdown().Error())
		commit(t, servers, "c")
		servers[second] = startServer(t, p.Start(second), second, p.Sites(), servers[second].log)

		want := []string{"a", "b", "c"}
		for site, s := range servers {
			for end := time.Now().Add(time.Minute); !slices.Equal(s.entries(), want) && time.Now().Before(end); {
				time.Sleep(100 * time.Millisecond)
			}
			if got := s.entries(); !slices.Equal(got, want) {
				t.Errorf("%s has %q, want %q", site, got, want)
			}
		}
	})
}

// commit waits for an election, and returns the leader and the time in which it has committed an entry.
func commit(t *testing.T, servers map[string]*server, entry string) (leader string, took time.Duration) {
	for range 30 {
		time.Sleep(2 * time.Second) // a leader without a majority steps down earlier
		for site, s := range servers {
			if began := time.Now(); s.State() == raft.Leader && s.Apply([]byte(entry), 0).Error() == nil {
				return site, time.Since(began)
			}
		}
	}
	t.Fatal("no leader was elected in a minute")
	return "", 0
}

// server stands for the code under test. It knows a gateway, and nothing of meshtest.
type server struct {
	*raft.Raft
	log *raft.InmemStore // survives a restart
	fsm *raft.MockFSM
}

// entries returns the applied entries. An entry repeats if its first leader was replaced before the commit.
func (s *server) entries() (list []string) {
	for _, entry := range s.fsm.Logs() {
		list = append(list, string(entry))
	}
	return slices.Compact(list)
}

func startServer(t *testing.T, g *meshnet.Gateway, site string, sites []string, log *raft.InmemStore) *server {
	listener, err := g.Listen("tcp", ":7000")
	check(t, err)
	transport := raft.NewNetworkTransport(streamLayer{listener, g}, 3, 5*time.Second, io.Discard)
	config, s := raft.DefaultConfig(), &server{log: log, fsm: new(raft.MockFSM)}
	config.LocalID, config.LogOutput = raft.ServerID(site), io.Discard
	s.Raft, err = raft.NewRaft(config, s.fsm, log, log, raft.NewInmemSnapshotStore(), transport)
	check(t, err)
	t.Cleanup(func() { check(t, s.Shutdown().Error()) })
	if s.LastIndex() == 0 {
		var cluster raft.Configuration
		for _, name := range sites {
			cluster.Servers = append(cluster.Servers, raft.Server{ID: raft.ServerID(name), Address: raft.ServerAddress(name + ":7000")})
		}
		check(t, s.BootstrapCluster(cluster).Error())
	}
	return s
}

// streamLayer is all that raft needs to run over a mesh.
type streamLayer struct {
	net.Listener
	g *meshnet.Gateway
}

func (l streamLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return l.g.DialContext(ctx, "tcp", string(address))
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
