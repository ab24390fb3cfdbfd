package main

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// The network is in memory.
func TestJoinsAndFetches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(10 * time.Second) // for the last timers of the closed gateways
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		network := overlaytest.NewNetwork(overlaytest.Options{})
		config := func(i int) overlay.Config {
			host := network.Host(overlaytest.Underlay(i))
			return overlay.Config{Store: overlay.NewMemStore(nil), ListenPacket: host.ListenPacket, LocalAddrs: host.Addrs}
		}
		office, laptop := config(0), config(1)

		_, err := overlay.Init(office.Store, overlay.InitRequest{Mesh: "example", Site: "office"})
		must(err)
		mesh, err := overlay.Open(t.Context(), office)
		must(err)
		defer mesh.Close()
		listener, err := mesh.Listen("tcp", ":80")
		must(err)
		pages := http.NewServeMux()
		pages.HandleFunc("/hello", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "hello") })
		server := &http.Server{Handler: pages}
		go func() { _ = server.Serve(listener) }() // ends with server.Close
		defer server.Close()

		ticket, err := mesh.Ticket(overlay.TicketRequest{Site: "laptop"})
		must(err)
		var body strings.Builder
		must(fetch(t.Context(), meshnet.Config{Ticket: ticket.Text(), Overlay: laptop}, "http://office/hello", &body))
		if body.String() != "hello" {
			t.Errorf("body = %q, want hello", body.String())
		}
		if err := fetch(t.Context(), meshnet.Config{Overlay: laptop}, "http://office/missing", io.Discard); err == nil || !strings.Contains(err.Error(), "404") {
			t.Errorf("a missing page gave %v, want 404", err)
		}
	})
}
