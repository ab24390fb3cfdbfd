// Demomember is the Go program of make demo-embed. It joins with a ticket from standard input, and tells HTTP clients
// on port 80 who they are. It can also fetch a page, and be a member of a raft cluster.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "demomember:", err)
		os.Exit(1)
	}
}

func run() (err error) {
	url := flag.String("fetch", "", "print this `URL`")
	site := flag.String("raft", "", "be the raft member of this `site`")
	bootstrap := flag.String("bootstrap", "", "create the raft cluster of these comma-separated `sites`")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	ticket, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}
	g, err := meshnet.Start(ctx, meshnet.Config{Dir: "state", Ticket: string(ticket), Overlay: overlay.Config{Logger: slog.Default()}})
	if err != nil {
		return err
	}
	defer func() {
		if closeErr := g.Close(); !errors.Is(closeErr, overlay.ErrUndelivered) { // to raft members that stopped first
			err = errors.Join(err, closeErr)
		}
	}()

	pages := http.NewServeMux()
	pages.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) {
		caller, err := g.WhoIs(r.RemoteAddr)
		if err != nil {
			http.Error(w, err.Error(), http.StatusForbidden)
			return
		}
		host, _, _ := net.SplitHostPort(r.RemoteAddr)
		fmt.Fprintf(w, "hello, %s: gateway %s, site %s, organisation %s, LAN %v\n", host, caller.Gateway, caller.Site, caller.Organisation, caller.LAN)
	})
	if *site != "" {
		if err := startRaft(g, *site, strings.FieldsFunc(*bootstrap, func(r rune) bool { return r == ',' }), pages); err != nil {
			return err
		}
	}
	listener, err := g.Listen("tcp", ":80")
	if err != nil {
		return err
	}
	go func() { _ = (&http.Server{Handler: pages, ReadHeaderTimeout: time.Minute}).Serve(listener) }() // ends with g
	fmt.Println("started")

	if *url != "" {
		response, err := g.HTTPClient().Get(*url)
		if err != nil {
			return err
		}
		_, err = io.Copy(os.Stdout, response.Body)
		if err := errors.Join(err, response.Body.Close()); err != nil {
			return err
		}
	}
	<-ctx.Done()
	return nil
}
