package main

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// The network is in memory.
func TestReplicaAnswersAndStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(10 * time.Second) // for the last timers of the closed gateways
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		network := overlaytest.NewNetwork(overlaytest.Options{})
		config := func(i int, ticket string) meshnet.Config {
			host := network.Host(overlaytest.Underlay(i))
			return meshnet.Config{Ticket: ticket, Overlay: overlay.Config{ListenPacket: host.ListenPacket, LocalAddrs: host.Addrs}}
		}
		issuer, _, err := meshnet.Create(t.Context(), config(0, ""), "example", "hq")
		check(err)
		defer issuer.Close()
		ticket, err := issuer.Mesh().Ticket(overlay.TicketRequest{Site: "web", Uses: overlay.UnlimitedUses, Ephemeral: true})
		check(err)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		ended := make(chan error, 1)
		go func() { ended <- serve(ctx, config(1, ticket.Text())) }()
		time.Sleep(5 * time.Second)

		response, err := issuer.HTTPClient().Get("http://web/")
		check(err)
		defer response.Body.Close()
		if got, err := io.ReadAll(response.Body); string(got) != "web-1\n" {
			t.Errorf("got %q, %v", got, err)
		}
		stop()
		check(<-ended)
	})
}
