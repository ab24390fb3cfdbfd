package meshnet_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// A complete program: one member creates the mesh and serves HTTP, and another member joins and calls. Both run on an
// in-memory network; on a real network, leave out ListenPacket and LocalAddrs.
//
// The other examples shorten these steps to newTestMesh, and their must and check panic on an error.
func Example() {
	ctx := context.Background()
	network := overlaytest.NewNetwork(overlaytest.Options{})
	host := func(n int) overlay.Config {
		h := network.Host(overlaytest.Underlay(n))
		return overlay.Config{Port: overlay.DefaultPort, ListenPacket: h.ListenPacket, LocalAddrs: h.Addrs}
	}

	server, _, err := meshnet.Create(ctx, meshnet.Config{Overlay: host(0)}, "example", "zurich")
	if err != nil {
		panic(err)
	}
	defer server.Close()
	listener, err := server.Listen("tcp", ":80")
	if err != nil {
		panic(err)
	}
	go http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { //nolint:errcheck // ends with the listener
		fmt.Fprintln(w, "hello from zurich")
	}))
	ticket, err := server.Ticket(meshnet.TicketRequest{Site: "lagos", Ephemeral: true})
	if err != nil {
		panic(err)
	}

	client, err := meshnet.Start(ctx, meshnet.Config{Ticket: ticket.Text(), Overlay: host(1)})
	if err != nil {
		panic(err)
	}
	defer client.Close()
	response, err := client.HTTPClient().Get("http://zurich/")
	if err != nil {
		panic(err)
	}
	defer response.Body.Close()
	if _, err := io.Copy(os.Stdout, response.Body); err != nil {
		panic(err)
	}
	// Output: hello from zurich
}

// An issuer makes a ticket for all copies of a job, and cancels the ticket later.
func ExampleGateway_Ticket() {
	mesh := newTestMesh()
	defer mesh.close()
	ticket := must(mesh.zurich.Ticket(meshnet.TicketRequest{
		Site: "job", Uses: meshnet.UnlimitedUses, Ephemeral: true, TTL: 90 * 24 * time.Hour, // the default TTL is one day
	}))

	job := must(meshnet.Start(context.Background(), meshnet.Config{Ticket: ticket.Text(), Overlay: mesh.host()}))
	fmt.Println("joined as", job.Self().Name)
	check(job.Close())

	check(mesh.zurich.CancelTicket(ticket.ID()))
	_, err := meshnet.Start(context.Background(), meshnet.Config{Ticket: ticket.Text(), Overlay: mesh.host()})
	fmt.Println("refused:", errors.Is(err, meshnet.ErrTicketRefused))
	// Output:
	// joined as job-1
	// refused: true
}

// gRPC needs a listener and a dial function. The scheme passthrough keeps the name away from DNS:
//
//	go grpcServer.Serve(listener)
//
//	client, err := grpc.NewClient("passthrough:///zurich:50051",
//		grpc.WithTransportCredentials(insecure.NewCredentials()), // WireGuard encrypts
//		grpc.WithContextDialer(dial))
//
// This module does not depend on gRPC, so the example runs gRPC's transport, HTTP/2 without TLS, with net/http.
// lab/embedtest/grpcexample runs gRPC itself.
func Example_gRPC() {
	mesh := newTestMesh()
	defer mesh.close()
	zurich, lagos := mesh.zurich, mesh.join("lagos")
	listener := must(zurich.Listen("tcp", ":50051"))
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		return lagos.DialContext(ctx, "tcp", address)
	}

	var http2 http.Protocols
	http2.SetUnencryptedHTTP2(true)
	go (&http.Server{Protocols: &http2}).Serve(listener) //nolint:errcheck // ends with the gateway
	client := &http.Client{Transport: &http.Transport{
		Protocols:   &http2,
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) { return dial(ctx, address) },
	}}
	response := must(client.Get("http://zurich:50051/"))
	defer response.Body.Close()
	fmt.Println(response.Proto)
	// Output: HTTP/2.0
}

// The first start joins with a ticket. A restart finds the keys and the certificate in the directory, needs no
// ticket, and keeps the program's name and address.
func ExampleStart_restart() {
	mesh := newTestMesh()
	defer mesh.close()
	dir := must(os.MkdirTemp("", "state"))
	defer os.RemoveAll(dir)
	ctx := context.Background()
	host := mesh.host() // a real program leaves Config.Overlay out

	first := must(meshnet.Start(ctx, meshnet.Config{Dir: dir, Ticket: mesh.ticket("lagos"), Overlay: host}))
	address := first.Addrs()[0]
	check(first.Close())

	second := must(meshnet.Start(ctx, meshnet.Config{Dir: dir, Overlay: host}))
	defer second.Close()
	fmt.Println("same address:", second.Addrs()[0] == address)
	fmt.Println("reaches zurich:", second.Mesh().WaitReachable(ctx, "zurich") == nil)
	// Output:
	// same address: true
	// reaches zurich: true
}

// Ephemeral members store nothing, and share one ticket. Each gets a name and an address of its own.
func ExampleStart_ephemeral() {
	mesh := newTestMesh()
	defer mesh.close()
	ticket := must(mesh.zurich.Ticket(meshnet.TicketRequest{
		Site: "ci", Uses: meshnet.UnlimitedUses, Ephemeral: true, Pool: netip.MustParsePrefix("10.200.0.0/24"),
	}))

	for range 2 {
		job := must(meshnet.Start(context.Background(), meshnet.Config{Ticket: ticket.Text(), Overlay: mesh.host()}))
		fmt.Println(job.Self().Name, "has an address of the pool:", ticket.Pool().Contains(job.Addrs()[1]))
		check(job.Close()) // it leaves the mesh
	}
	// Output:
	// ci-1 has an address of the pool: true
	// ci-2 has an address of the pool: true
}

// Two programs connect with no meshd anywhere: one creates the mesh and makes the ticket for the other.
func ExampleCreate() {
	ctx := context.Background()
	loopback := overlay.Config{LocalAddrs: func() []netip.Addr { return []netip.Addr{netip.MustParseAddr("127.0.0.1")} }}

	// A real program sets Dir and Port instead.
	kyoto, recovery, err := meshnet.Create(ctx, meshnet.Config{Overlay: loopback}, "acme", "kyoto")
	check(err)
	defer kyoto.Close()
	fmt.Println("recovery secret:", recovery) // show recovery.Reveal() to the operator
	listener := must(kyoto.Listen("tcp", ":80"))
	ticket := must(kyoto.Ticket(meshnet.TicketRequest{Site: "lima", Ephemeral: true}))

	lima := must(meshnet.Start(ctx, meshnet.Config{Ticket: ticket.Text(), Overlay: loopback}))
	defer lima.Close()
	defer must(lima.DialContext(ctx, "tcp", "kyoto:80")).Close()

	conn := must(listener.Accept())
	defer conn.Close()
	fmt.Println("connection from", must(kyoto.WhoIs(conn.RemoteAddr().String())).Site)
	// Output:
	// recovery secret: [redacted]
	// connection from lima
}

// A library such as pgx looks up a host, and then calls its dial function with each address.
func ExampleGateway_Resolver() {
	mesh := newTestMesh()
	defer mesh.close()
	mesh.join("db", "10.99.0.5/32")

	lookup := mesh.zurich.Resolver().LookupHost // for pgx: config.LookupFunc
	fmt.Println(len(must(lookup(context.Background(), "db"))), "address that zurich, which has no IPv4, can dial")
	fmt.Println(must(mesh.zurich.Resolver().LookupNetIP(context.Background(), "ip4", "db")))
	// Output:
	// 1 address that zurich, which has no IPv4, can dial
	// [10.99.0.5]
}

// A TCP connection to a site by its name.
func ExampleGateway_DialContext() {
	mesh := newTestMesh()
	defer mesh.close()
	zurich, lagos := mesh.zurich, mesh.join("lagos")

	listener := must(zurich.Listen("tcp", ":17"))
	defer listener.Close()
	go func() {
		conn := must(listener.Accept())
		defer conn.Close()
		fmt.Fprintln(conn, "quote of the day")
	}()

	conn := must(lagos.DialContext(context.Background(), "tcp", "zurich:17"))
	defer conn.Close()
	must(io.Copy(os.Stdout, conn))
	// Output: quote of the day
}

// A failed dial says what is missing.
func ExampleGateway_DialContext_unreachable() {
	mesh := newTestMesh()
	defer mesh.close()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Millisecond)
	defer cancel()

	_, err := mesh.zurich.DialContext(ctx, "tcp", "atlantis:80")
	if errors.Is(err, meshnet.ErrUnknownGateway) {
		fmt.Println(err)
	}
	// Output: dial tcp: atlantis: no gateway or site of the mesh has this name (context deadline exceeded)
}

// UDP. WriteTo takes an address, which Lookup finds for a name.
func ExampleGateway_ListenPacket() {
	mesh := newTestMesh()
	defer mesh.close()
	zurich, lagos := mesh.zurich, mesh.join("lagos")

	server := must(zurich.ListenPacket("udp", ":514"))
	defer server.Close()

	client := must(lagos.ListenPacket("udp", ":0"))
	defer client.Close()
	to := net.UDPAddrFromAddrPort(netip.AddrPortFrom(must(lagos.Lookup(context.Background(), "zurich")), 514))
	must(client.WriteTo([]byte("disk is full"), to))

	buffer := make([]byte, 1500)
	n, from, err := server.ReadFrom(buffer)
	check(err)
	fmt.Printf("%s: %s\n", must(zurich.WhoIs(from.String())).Site, buffer[:n])
	// Output: lagos: disk is full
}

// A server admits callers by their certificates.
func ExampleGateway_WhoIs() {
	mesh := newTestMesh()
	defer mesh.close()
	zurich := mesh.zurich

	listener := must(zurich.Listen("tcp", ":80"))
	defer listener.Close()
	go http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { //nolint:errcheck // ends with the listener
		caller, err := zurich.WhoIs(r.RemoteAddr)
		if err != nil || caller.Organisation != "example" || caller.Site != "lagos" {
			http.Error(w, "only for lagos", http.StatusForbidden)
			return
		}
		fmt.Fprintln(w, "welcome,", caller.Gateway)
	}))

	for _, site := range []string{"lagos", "lima"} {
		response := must(mesh.join(site).HTTPClient().Get("http://zurich/"))
		fmt.Print(response.StatusCode, " ", string(must(io.ReadAll(response.Body))))
		check(response.Body.Close())
	}
	// Output:
	// 200 welcome, gw-lagos
	// 403 only for lagos
}

// A host in a LAN has the identity of the gateway that routes its address.
func ExampleGateway_WhoIs_lanHost() {
	mesh := newTestMesh()
	defer mesh.close()
	mesh.join("lagos", "192.168.20.0/24")

	caller := must(mesh.zurich.WhoIs("192.168.20.5:49152"))
	fmt.Println(caller.Gateway, caller.Site, caller.Organisation, "LAN:", caller.LAN)
	_, err := mesh.zurich.WhoIs("192.168.30.5:49152")
	fmt.Println(errors.Is(err, meshnet.ErrUnknownGateway))
	// Output:
	// gw-lagos lagos example LAN: true
	// true
}

// A member lists the other members of a site.
func ExampleGateway_Peers() {
	mesh := newTestMesh()
	defer mesh.close()
	lagos := mesh.join("lagos")

	for _, peer := range must(lagos.Peers(context.Background(), "zurich")) {
		fmt.Println(lagos.Self().Name, "sees", peer.Name, peer.State)
	}
	// Output: gw-lagos sees gw-zurich up
}

// A member follows the members of a site as they come and go.
func ExampleGateway_WatchPeers() {
	mesh := newTestMesh()
	defer mesh.close()

	for peers, err := range mesh.zurich.WatchPeers(context.Background(), "lagos") {
		check(err)
		if len(peers) == 0 {
			fmt.Println("lagos has no member")
			mesh.join("lagos")
		} else if peers[0].State == meshnet.PeerUp {
			fmt.Println(peers[0].Name, "is up")
			break
		}
	}
	// Output:
	// lagos has no member
	// gw-lagos is up
}

// A test in virtual time: the minutes until keep-alive ends a connection across a network partition pass without
// waiting. Package overlaytest also has NATs, loss, crashes and clock skew.
func Example_virtualTime() {
	t := new(testing.T) // a test passes its own
	synctest.Test(t, func(*testing.T) {
		defer time.Sleep(10 * time.Second) // for the last timers of the closed gateways
		mesh := newTestMesh()
		defer mesh.close()
		lagos := mesh.join("lagos")
		must(mesh.zurich.Listen("tcp", ":80"))
		conn := must(lagos.DialContext(context.Background(), "tcp", "zurich:80"))

		mesh.network.Partition([]netip.Addr{overlaytest.Underlay(0)})
		began := time.Now()
		_, err := conn.Read(make([]byte, 1))
		fmt.Println("timed out:", errors.Is(err, syscall.ETIMEDOUT), "after", time.Since(began).Round(10*time.Second))

		mesh.network.Heal()
		time.Sleep(time.Minute)
		_, err = lagos.DialContext(context.Background(), "tcp", "zurich:80")
		fmt.Println("connects again:", err == nil)
	})
	// Output:
	// timed out: true after 2m30s
	// connects again: true
}

// A ticket with an IPv4 prefix gives the program an IPv4 address, with which it reaches the IPv4 hosts of all LANs.
func ExampleGateway_Addrs() {
	mesh := newTestMesh()
	defer mesh.close()
	app := mesh.join("app", "10.99.0.1/32")

	addrs := app.Addrs()
	fmt.Println("overlay address is IPv6:", addrs[0].Is6())
	fmt.Println("granted:", addrs[1:])
	// Output:
	// overlay address is IPv6: true
	// granted: [10.99.0.1]
}
