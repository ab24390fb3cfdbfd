// Raft keeps a set of lines on three equal members, with hashicorp/raft. Each member adds the lines of its standard input, and
// prints those of all members. Any one machine may fail, also the first. The members must reach each other's UDP port, 17946.
//
//	first$  go run . create    (prints a ticket for the other two)
//	others$ go run .           (with the ticket in MESH_TICKET)
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

const site, size = "store", 3

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, slices.Equal(os.Args[1:], []string{"create"}))
	if stop(); err != nil && !errors.Is(err, context.Canceled) {
		fmt.Fprintln(os.Stderr, "raft:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, founder bool) (err error) {
	g, err := start(ctx, founder)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.Close()) }()
	log, logErr := raftboltdb.NewBoltStore("raft.db")
	snapshots, err := raft.NewFileSnapshotStore(".", 1, os.Stderr)
	if err := errors.Join(logErr, err); err != nil {
		return err
	}
	defer log.Close()
	input := make(chan string)
	go func() {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			input <- lines.Text()
		}
	}()
	return member{g, founder, log, log, snapshots, newSet(os.Stdout)}.serve(ctx, input)
}

// start creates the mesh or joins it. The ticket makes permanent members, which run and restart without the founder.
func start(ctx context.Context, founder bool) (*meshnet.Gateway, error) {
	cfg := meshnet.Config{Dir: "mesh", Port: meshnet.DefaultPort, Ticket: os.Getenv("MESH_TICKET")}
	if !founder {
		return meshnet.Start(ctx, cfg)
	}
	g, recovery, err := meshnet.Create(ctx, cfg, "example", site)
	if recovery.Reveal() == "" { // not the first start
		return g, err
	}
	fmt.Println("keep this recovery secret offline:", recovery.Reveal())
	if err != nil {
		return nil, err
	}
	ticket, err := g.Ticket(request)
	if err != nil {
		return nil, errors.Join(err, g.Close())
	}
	fmt.Println("export MESH_TICKET=" + ticket.Text())
	return g, nil
}

var request = meshnet.TicketRequest{Site: site, Uses: size - 1}

type member struct {
	g         *meshnet.Gateway
	founder   bool
	log       raft.LogStore
	stable    raft.StableStore
	snapshots raft.SnapshotStore
	set       *set
}

// serve runs raft, and adds the lines of input to the set until ctx ends.
func (m member) serve(ctx context.Context, input <-chan string) (err error) {
	raftPort, raftErr := m.g.Listen("tcp", ":7000")
	httpPort, err := m.g.Listen("tcp", ":80")
	if err := errors.Join(raftErr, err); err != nil {
		return err
	}
	transport := raft.NewNetworkTransport(streams{raftPort, m.g}, 3, 5*time.Second, io.Discard)
	config := raft.DefaultConfig()
	config.LocalID, config.LogOutput = raft.ServerID(m.g.Self().Name), io.Discard
	config.HeartbeatTimeout, config.ElectionTimeout, config.LeaderLeaseTimeout = 5*time.Second, 5*time.Second, 3*time.Second // for a WAN
	config.CommitTimeout = time.Second
	node, err := raft.NewRaft(config, m.set, m.log, m.stable, m.snapshots, transport)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, node.Shutdown().Error()) }()
	server := &http.Server{ReadHeaderTimeout: 10 * time.Second, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := node.Apply([]byte(r.FormValue("line")), 5*time.Second).Error(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})}
	go server.Serve(httpPort) //nolint:errcheck // ends with Close
	defer server.Close()
	if node.LastIndex() == 0 {
		if err := m.bootstrap(ctx, node); err != nil {
			return err
		}
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case line := <-input:
			for ctx.Err() == nil && !m.add(ctx, node, line) { // adding a line twice does no harm
				time.Sleep(time.Second)
			}
		}
	}
}

// bootstrap waits until all members are up. Each member then founds the same cluster, which raft permits.
func (m member) bootstrap(ctx context.Context, node *raft.Raft) error {
	for peers, err := range m.g.WatchPeers(ctx, site) {
		if err != nil || len(peers) != size-1 || slices.ContainsFunc(peers, func(p meshnet.Peer) bool { return p.State != meshnet.PeerUp }) {
			continue
		}
		var servers []raft.Server
		for _, p := range append(peers, m.g.Self()) {
			if m.founder { // so that any member can renew certificates and make tickets
				if err := m.g.AddIssuer(ctx, p.Name); err != nil {
					return err
				}
			}
			servers = append(servers, raft.Server{ID: raft.ServerID(p.Name), Address: raft.ServerAddress(p.Name + ":7000")})
		}
		slices.SortFunc(servers, func(a, b raft.Server) int { return strings.Compare(string(a.ID), string(b.ID)) })
		if err := node.BootstrapCluster(raft.Configuration{Servers: servers}).Error(); !errors.Is(err, raft.ErrCantBootstrap) {
			return err
		}
		return nil // the other two were faster, and have sent their cluster
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return m.g.Wait()
}

// add sends a line to the leader, and reports whether the line is committed.
func (m member) add(ctx context.Context, node *raft.Raft, line string) bool {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	_, leader := node.LeaderWithID()
	post, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+string(leader)+"/?line="+url.QueryEscape(line), nil)
	if err != nil || leader == "" {
		return false
	}
	response, err := m.g.HTTPClient().Do(post)
	return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
}

// streams is all that raft needs to run over a mesh.
type streams struct {
	net.Listener
	g *meshnet.Gateway
}

func (s streams) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return s.g.DialContext(ctx, "tcp", string(address))
}
