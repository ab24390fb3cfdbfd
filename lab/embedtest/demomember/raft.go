package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

// startRaft runs a raft member on port 7000 until the process ends, and adds its client API to pages. The log is in
// memory: a member that restarts gets all of it from the leader again.
func startRaft(g *meshnet.Gateway, site string, bootstrap []string, pages *http.ServeMux) error {
	listener, err := g.Listen("tcp", ":7000")
	if err != nil {
		return err
	}
	config, store, state := raft.DefaultConfig(), raft.NewInmemStore(), new(words)
	config.LocalID, config.LogLevel = raft.ServerID(site), "error"
	transport := raft.NewNetworkTransport(streamLayer{listener, g}, 3, 5*time.Second, os.Stderr)
	node, err := raft.NewRaft(config, state, store, store, raft.NewInmemSnapshotStore(), transport)
	if err != nil {
		return err
	}
	pages.HandleFunc("GET /log", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, state) })
	pages.HandleFunc("POST /log/{word}", func(w http.ResponseWriter, r *http.Request) {
		if err := node.Apply([]byte(r.PathValue("word")), 5*time.Second).Error(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	if len(bootstrap) == 0 {
		return nil
	}
	var cluster raft.Configuration
	for _, name := range bootstrap {
		cluster.Servers = append(cluster.Servers, raft.Server{ID: raft.ServerID(name), Address: raft.ServerAddress(name + ":7000")})
	}
	if err := node.BootstrapCluster(cluster).Error(); !errors.Is(err, raft.ErrCantBootstrap) { // else a peer was faster
		return err
	}
	return nil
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

// words is the replicated state: each word once, so that a client can repeat a request. It never grows enough for a
// snapshot.
type words struct {
	mu   sync.Mutex // guards list
	list []string
}

func (w *words) Apply(entry *raft.Log) any {
	w.mu.Lock()
	defer w.mu.Unlock()
	if word := string(entry.Data); !slices.Contains(w.list, word) {
		w.list = append(w.list, word)
	}
	return nil
}

func (w *words) String() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return fmt.Sprint(w.list)
}

func (*words) Snapshot() (raft.FSMSnapshot, error) { return nil, errors.ErrUnsupported }
func (*words) Restore(io.ReadCloser) error         { return errors.ErrUnsupported }
