package command

import (
	"context"
	"errors"
	"log"
	"net/netip"
	"os"
	"os/signal"

	"github.com/planetmesh/planetmesh/meshd/control"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

// embeddingProgram is "program --run DIR" of the scripts. It founds a mesh on loopback, and serves the control socket
// until an interrupt closes the gateway.
func embeddingProgram() {
	loopback := core.Config{LocalAddrs: func() []netip.Addr { return []netip.Addr{netip.MustParseAddr("127.0.0.1")} }}
	g, _, err := meshnet.Create(context.Background(), meshnet.Config{Overlay: loopback}, "planet", "hq")
	if err != nil {
		log.Fatal(err)
	}
	interrupt := make(chan os.Signal, 1)
	signal.Notify(interrupt, os.Interrupt)
	go func() {
		<-interrupt
		_ = g.Close() // the call below returns the same error
	}()
	if err := errors.Join(control.Serve(context.Background(), g, os.Args[2]), g.Close()); err != nil {
		log.Fatal(err)
	}
}
