// Embed is a program with a gateway inside. One instance runs at every site and greets the
// others over HTTP through the mesh, without privileges and without a network interface.
// Copy the directory and replace greet with your own code.
//
//	zurich$ go run . -state zurich -found zurich -invite lagos,lima
//	lagos$  go run . -state lagos -join     (asks for the ticket that zurich shows)
//	lima$   go run . -state lima -join
//
// Later starts need -state alone. The others must be able to reach the UDP port of the
// first instance, which -port sets.
package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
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
	defer stop()
	if err := run(ctx, os.Args[1:], os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "embed:", err)
		stop()
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string, in io.Reader, out io.Writer) (err error) {
	flags := flag.NewFlagSet("embed", flag.ContinueOnError)
	state := flags.String("state", "state", "`directory` for this gateway's keys, certificate and known peers")
	found := flags.String("found", "", "create a mesh, as the gateway of this `site`")
	join := flags.Bool("join", false, "join a mesh with a ticket from the standard input")
	invite := flags.String("invite", "", "print a ticket for each of these comma-separated `sites`")
	port := flags.Uint("port", 0, "UDP `port`; 0 picks a free one")
	if err := flags.Parse(args); err != nil {
		return err
	}
	cfg := meshnet.Config{Dir: *state, Port: uint16(*port)}
	if *join {
		fmt.Fprintln(out, "paste the ticket:")
		text, err := bufio.NewReader(in).ReadString('\n')
		if err != nil {
			return fmt.Errorf("read the ticket: %w", err)
		}
		cfg.Ticket = strings.TrimSpace(text)
	}
	var g *meshnet.Gateway
	if *found != "" {
		g, _, err = meshnet.Create(ctx, cfg, "example", *found) // a real program shows the recovery secret to its operator
	} else {
		g, err = meshnet.Start(ctx, cfg)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.Close()) }()

	for site := range strings.FieldsFuncSeq(*invite, func(r rune) bool { return r == ',' }) {
		ticket, err := g.Ticket(meshnet.TicketRequest{Site: site})
		if err != nil {
			return err
		}
		fmt.Fprintf(out, "ticket for %s: %s\n", site, ticket.Text())
	}
	return greet(ctx, g, out)
}

// greet answers the other gateways, and greets each once, until ctx ends.
func greet(ctx context.Context, g *meshnet.Gateway, out io.Writer) (err error) {
	mesh := g.Mesh() // has the status and the events
	events := mesh.Watch(ctx)
	listener, err := g.Listen("tcp", ":80")
	if err != nil {
		return err
	}
	server := &http.Server{
		ReadHeaderTimeout: time.Second,
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, "hello from %s\n", mesh.Status().Self.Site)
		}),
	}
	go func() { _ = server.Serve(listener) }() // ends with server.Close
	defer func() { err = errors.Join(err, server.Close()) }()

	client := g.HTTPClient()
	defer client.CloseIdleConnections()
	greeted := make(map[string]bool)
	for {
		for _, peer := range mesh.Status().Peers {
			if peer.State != "up" || greeted[peer.Gateway] {
				continue
			}
			text, err := get(ctx, client, "http://"+peer.Gateway) // names of gateways and sites are hosts
			if err != nil {
				fmt.Fprintf(out, "%s does not answer: %v\n", peer.Gateway, err)
				continue
			}
			greeted[peer.Gateway] = true
			fmt.Fprint(out, text)
		}
		if _, ok := <-events; !ok {
			return nil
		}
	}
}

func get(ctx context.Context, client *http.Client, url string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return "", err
	}
	response, err := client.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	return string(text), err
}
