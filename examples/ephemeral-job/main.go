// Ephemeral-job checks a URL through a mesh, as a CI job or a pod of a Deployment would. It stores nothing, and any
// number of copies share one ticket: each gets a name and an IPv4 address of its own, and leaves when it ends.
//
//	issuer$ meshd ticket --site ci --uses unlimited --ephemeral --pool 10.200.0.0/24 --ttl 90d
//	job$    go run . http://192.168.10.5/healthz    (with the ticket in MESH_TICKET)
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: ephemeral-job URL")
		os.Exit(2)
	}
	if err := check(context.Background(), meshnet.Config{Ticket: os.Getenv("MESH_TICKET")}, os.Args[1], os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "ephemeral-job:", err)
		os.Exit(1)
	}
}

func check(ctx context.Context, cfg meshnet.Config, url string, out io.Writer) (err error) {
	g, err := meshnet.Start(ctx, cfg) // without Dir, the keys stay in memory
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.Close()) }() // tells the peers that this member has left

	client := g.HTTPClient()
	client.Timeout = time.Minute
	response, err := client.Get(url)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode >= 300 {
		return fmt.Errorf("get %s: %s", url, response.Status)
	}
	fmt.Fprintln(out, g.Mesh().Status().Self.Gateway+":", response.Status)
	return nil
}
