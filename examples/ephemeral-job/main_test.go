package main

import (
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

func TestJobsShareOneTicket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(10 * time.Second) // for the last timers of the closed gateways
		network := overlaytest.NewNetwork(overlaytest.Options{})
		on := func(i int) overlay.Config {
			return overlay.Config{ListenPacket: network.Host(overlaytest.Underlay(i)).ListenPacket, LocalAddrs: network.Host(overlaytest.Underlay(i)).Addrs}
		}
		dir := t.TempDir()
		if _, err := overlay.Init(overlay.OpenDir(dir), overlay.InitRequest{Mesh: "example", Site: "office", Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.10.5/32")}}); err != nil {
			t.Fatal(err)
		}
		office, err := meshnet.Start(t.Context(), meshnet.Config{Dir: dir, Overlay: on(0)})
		if err != nil {
			t.Fatal(err)
		}
		defer office.Close()
		listener, err := office.Listen("tcp", ":80")
		if err != nil {
			t.Fatal(err)
		}
		go func() { _ = http.Serve(listener, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})) }() // ends with office
		ticket, err := office.Mesh().Ticket(overlay.TicketRequest{Site: "ci", Uses: overlay.UnlimitedUses, Ephemeral: true, Pool: netip.MustParsePrefix("10.200.0.0/24")})
		if err != nil {
			t.Fatal(err)
		}

		var out strings.Builder
		for job := 1; job <= 2; job++ {
			if err := check(t.Context(), meshnet.Config{Ticket: ticket.Text(), Overlay: on(job)}, "http://192.168.10.5/healthz", &out); err != nil {
				t.Fatal(err)
			}
		}
		if want := "ci-1: 200 OK\nci-2: 200 OK\n"; out.String() != want {
			t.Errorf("got %q, want %q", out.String(), want)
		}
	})
}
