// Command planetmesh is package overlay as make bench-embed measures it.
package main

import (
	"context"
	"net"

	"github.com/planetmesh/planetmesh/overlay"
)

func main() { runAgent(new(planetmesh)) }

type planetmesh struct {
	store overlay.MemStore
	mesh  *overlay.Mesh
}

func (p *planetmesh) serve(ctx context.Context, _ string) (net.Listener, string, error) {
	if _, err := overlay.Init(&p.store, overlay.InitRequest{Mesh: "bench", Site: "server"}); err != nil {
		return nil, "", err
	}
	if err := p.start(ctx); err != nil {
		return nil, "", err
	}
	ticket, err := p.mesh.Ticket(overlay.TicketRequest{Site: "client"})
	if err != nil {
		return nil, "", err
	}
	l, err := p.mesh.Listen("tcp", ":80")
	return l, ticket.Text(), err
}

func (p *planetmesh) join(ctx context.Context, token string) error {
	ticket, err := overlay.ParseTicket(token)
	if err == nil {
		_, err = overlay.Join(ctx, &p.store, ticket, overlay.JoinOptions{})
	}
	return err
}

func (p *planetmesh) start(ctx context.Context) (err error) {
	p.mesh, err = overlay.Open(ctx, overlay.Config{Store: &p.store})
	return err
}

func (p *planetmesh) dial(ctx context.Context) (net.Conn, error) {
	return p.mesh.DialContext(ctx, "tcp", "server:80")
}

// direct has nothing to wait for: there is no relay.
func (*planetmesh) direct(context.Context) error { return nil }
