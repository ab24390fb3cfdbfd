// Package control serves meshd's control socket in a program that embeds the mesh. The commands of meshd then operate
// that program, so a mesh needs no daemon:
//
//	go func() { log.Println(control.Serve(ctx, g, "run")) }()
//
//	$ meshd status --run run
//	$ meshd ticket --run run --site web --uses unlimited --ephemeral --ttl 90d
//
// The socket gives full control of the member, and of its CA keys. Only the user of the program and root can open it.
// The package is separate from meshnet so that other programs do not link the server.
package control

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

// rejoinCheck is how often Serve checks whether the gateway has a new core.Mesh. That happens when an ephemeral member,
// which has joined with a ticket of --ephemeral, joins again.
const rejoinCheck = time.Second

// Serve answers the commands of meshd on a socket in dir, which it creates with mode 0700. Serve returns nil when ctx
// or the gateway has ended. It returns an error if other users can enter dir, or if another process serves there.
// There is no socket while an ephemeral member waits to join again.
func Serve(ctx context.Context, g *meshnet.Gateway, dir string) error {
	if dir == "" {
		return errors.New("control: Serve needs a directory for the socket")
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // ends with the gateway
		_ = g.Wait() // the program reports that error
		cancel()
	}()
	var served *core.Mesh
	for {
		if mesh := (*core.Mesh)(g.Mesh()); mesh != served { // otherwise the mesh has ended, and the member has not joined again yet
			served = mesh
			if err := serveMesh(ctx, mesh, dir); err != nil {
				return err
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(rejoinCheck):
		}
	}
}

// serveMesh serves the control socket for one mesh. It returns when ctx or the mesh has ended.
func serveMesh(ctx context.Context, mesh *core.Mesh, dir string) error {
	socket, err := ctl.Listen(dir)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // ends with ctx
		select {
		case <-mesh.Done():
			cancel()
		case <-ctx.Done():
		}
	}()
	server := ctl.NewServer(mesh, ctl.About{Software: filepath.Base(os.Args[0]), PID: os.Getpid(), Started: time.Now(), Embedded: true})
	return server.Serve(ctx, socket)
}
