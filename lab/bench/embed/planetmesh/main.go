// Command planetmesh is package meshnet as make bench-embed measures it.
package main

import (
	"context"
	"net"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

func main() { runAgent(new(planetmesh)) }

type planetmesh struct {
	ticket  string
	gateway *meshnet.Gateway
}

func (p *planetmesh) serve(ctx context.Context, _ string) (_ net.Listener, _ string, err error) {
	if p.gateway, _, err = meshnet.Create(ctx, meshnet.Config{}, "bench", "server"); err != nil {
		return nil, "", err
	}
	ticket, err := p.gateway.Ticket(meshnet.TicketRequest{Site: "client"})
	if err != nil {
		return nil, "", err
	}
	l, err := p.gateway.Listen("tcp", ":80")
	return l, ticket.Text(), err
}

// join only notes the ticket: like tsnet, meshnet joins when it starts.
func (p *planetmesh) join(_ context.Context, token string) error {
	p.ticket = token
	return nil
}

func (p *planetmesh) start(ctx context.Context) (err error) {
	p.gateway, err = meshnet.Start(ctx, meshnet.Config{Store: new(overlay.MemStore), Ticket: p.ticket})
	return err
}

func (p *planetmesh) dial(ctx context.Context) (net.Conn, error) {
	return p.gateway.DialContext(ctx, "tcp", "server:80")
}

// direct has nothing to wait for: there is no relay.
func (*planetmesh) direct(context.Context) error { return nil }
