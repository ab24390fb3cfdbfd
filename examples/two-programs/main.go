// Two-programs connects a client to a server through a mesh that has no daemon and no control server. The server
// creates the mesh and prints a ticket once. The client must be able to reach the server's UDP port, 17946.
//
//	server$ go run . serve
//	client$ go run . call    (with the ticket in MESH_TICKET)
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := errors.New("usage: two-programs serve|call")
	switch strings.Join(os.Args[1:], " ") {
	case "serve":
		err = serve(ctx, meshnet.Config{Dir: "state", Port: meshnet.DefaultPort}, os.Stdout)
	case "call":
		err = call(ctx, meshnet.Config{Ticket: os.Getenv("MESH_TICKET")}, os.Stdout)
	}
	if stop(); err != nil {
		fmt.Fprintln(os.Stderr, "two-programs:", err)
		os.Exit(1)
	}
}

// serve greets each caller by name until ctx ends.
func serve(ctx context.Context, cfg meshnet.Config, out io.Writer) (err error) {
	g, recovery, err := meshnet.Create(ctx, cfg, "example", "server")
	if secret := recovery.Reveal(); secret != "" { // only at the first start
		fmt.Fprintln(out, "keep this recovery secret offline:", secret)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.Close()) }()

	listener, err := g.Listen("tcp", ":80")
	if err != nil {
		return err
	}
	if err := ensureTicket(g, out); err != nil {
		return err
	}

	server := &http.Server{ReadHeaderTimeout: 10 * time.Second, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		caller, err := g.WhoIs(r.RemoteAddr)
		if err != nil {
			http.Error(w, err.Error(), http.StatusForbidden)
			return
		}
		fmt.Fprintln(w, "hello,", caller.Gateway)
	})}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// ensureTicket makes and prints a ticket, unless the ticket of an earlier start is still valid.
func ensureTicket(g *meshnet.Gateway, out io.Writer) error {
	issuer, err := g.Mesh().Issuer()
	if err != nil {
		return err
	}
	for _, t := range issuer.Tickets() {
		if t.Site == "client" && time.Now().Before(t.Expiry) {
			fmt.Fprintln(out, "the ticket of an earlier start is valid until", t.Expiry.Format(time.DateOnly))
			return nil
		}
	}
	// Leaves that may reach only the server learn nothing of each other.
	if err := g.Mesh().Trust().SetPolicy("allow from site:client to site:server tcp 80\ndeny from site:client to any\n"); err != nil {
		return err
	}
	ticket, err := g.Ticket(meshnet.TicketRequest{Site: "client", Uses: meshnet.UnlimitedUses, Leaf: true, TTL: 90 * 24 * time.Hour})
	if err != nil {
		return err
	}
	fmt.Fprintln(out, "export MESH_TICKET="+ticket.Text())
	return nil
}

// call joins the mesh, prints the server's greeting, and leaves.
func call(ctx context.Context, cfg meshnet.Config, out io.Writer) (err error) {
	g, err := meshnet.Start(ctx, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.Close()) }()

	response, err := g.HTTPClient().Get("http://server/")
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("get http://server/: %s", response.Status)
	}
	_, err = io.Copy(out, response.Body)
	return err
}
