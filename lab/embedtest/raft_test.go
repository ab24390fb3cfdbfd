package embedtest

import (
	"context"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay"
)

// meshLayer is a raft.StreamLayer.
type meshLayer struct {
	net.Listener
	mesh *overlay.Mesh
}

func (l meshLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return l.mesh.DialContext(ctx, "tcp", string(address))
}

func newTransport(t *testing.T, m *overlay.Mesh) *raft.NetworkTransport {
	l, err := m.Listen("tcp", ":7000")
	check(t, err)
	transport := raft.NewNetworkTransport(meshLayer{l, m}, 3, 5*time.Second, io.Discard)
	t.Cleanup(func() { _ = transport.Close() })
	return transport
}

// member is a raft server with what survives its restart.
type member struct {
	site  string
	state overlay.Store
	log   *raft.InmemStore

	mesh *overlay.Mesh
	fsm  *raft.MockFSM
	raft *raft.Raft
}

func (m *member) start(t *testing.T) {
	m.mesh, m.fsm = mustOpen(t, overlay.Config{Store: m.state}), new(raft.MockFSM)
	config := raft.DefaultConfig()
	config.LocalID, config.LogOutput = raft.ServerID(m.site), io.Discard
	server, err := raft.NewRaft(config, m.fsm, m.log, m.log, raft.NewInmemSnapshotStore(), newTransport(t, m.mesh))
	check(t, err)
	m.raft = server
	t.Cleanup(func() { _ = server.Shutdown().Error() })
}

func TestRaftSurvivesTheRestartOfEachMember(t *testing.T) {
	issuer := mustInit(t)
	var members []*member
	var cluster raft.Configuration
	for _, site := range []string{"x", "y", "z"} {
		m := &member{site: site, state: mustJoin(t, issuer, site), log: raft.NewInmemStore()}
		m.start(t)
		members = append(members, m)
		cluster.Servers = append(cluster.Servers, raft.Server{ID: raft.ServerID(site), Address: raft.ServerAddress(site + ":7000")})
	}
	check(t, members[0].raft.BootstrapCluster(cluster).Error())
	commit := func(entry string) {
		testwait.True(t, "leader", func() bool {
			return slices.ContainsFunc(members, func(m *member) bool { return m.raft.Apply([]byte(entry), time.Second).Error() == nil })
		})
	}
	for _, m := range members {
		commit("before the restart of " + m.site)
		check(t, m.raft.Shutdown().Error())
		check(t, m.mesh.Close())
		commit(m.site)
		m.start(t)
		testwait.True(t, "entry at "+m.site, func() bool {
			return slices.ContainsFunc(m.fsm.Logs(), func(entry []byte) bool { return string(entry) == m.site })
		})
	}
}
