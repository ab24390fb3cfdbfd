package control_test

import (
	"context"
	"log"
	"os"

	"github.com/planetmesh/planetmesh/meshd/control"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

// While this program runs, "meshd status --run run" shows its peers.
func ExampleServe() {
	ctx := context.Background()
	g, err := meshnet.Start(ctx, meshnet.Config{Dir: "state", Ticket: os.Getenv("MESH_TICKET")})
	if err != nil {
		log.Fatal(err)
	}
	defer g.Close()
	if err := control.Serve(ctx, g, "run"); err != nil { // it returns when ctx or the gateway has ended
		log.Print(err)
	}
}
