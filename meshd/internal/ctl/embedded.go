package ctl

import (
	"context"
	"net/http"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// ErrEmbedded refuses a request that needs the daemon's configuration file, route sets or WireGuard peers.
var ErrEmbedded = &Error{
	Status:  http.StatusNotImplemented,
	Message: "this member is a Go program, which has no meshd.yaml, route sets or WireGuard peers",
	Hint:    "change the program's meshnet.Config, and restart the program",
}

// NewServer returns a server for the requests that a mesh can answer by itself. A Go program that embeds a mesh uses the
// server as it is. The daemon then sets the fields for reloads, route sets, attachments and peer keys.
func NewServer(mesh *core.Mesh, about About) *Server {
	return &Server{
		Mesh:      mesh,
		About:     about,
		Known:     mesh.KnownPrefixes,
		RouteSets: noDaemon{},
		PeerKeys:  noDaemon{},
		Issuer:    mesh.Issuer,
		Trust:     mesh.Trust(),
		WANEmu:    mesh.TestBed(),
		Names:     mesh.DNS().List,
		Map:       mesh.Self().Map,
		Connect:   mesh.Connect,
		Drain:     mesh.SetDrained,
		Reload:    func() (Reloaded, error) { return Reloaded{}, ErrEmbedded },
		Diagnoser: mesh,
		Overview:  mesh,
	}
}

// noDaemon is an empty RouteSetStore and PeerKeyStore that refuses changes.
type noDaemon struct{}

func (noDaemon) Put(context.Context, routeset.Set) (bool, error)    { return false, ErrEmbedded }
func (noDaemon) Delete(context.Context, string) error               { return ErrEmbedded }
func (noDaemon) List() []routeset.Status                            { return []routeset.Status{} }
func (noDaemon) ReplacePeerKey(context.Context, string, bool) error { return ErrEmbedded }

func (noDaemon) PeerKeys() PeerKeys {
	return PeerKeys{Version: Version, Generated: []string{}, Retired: []attach.Retired{}}
}
