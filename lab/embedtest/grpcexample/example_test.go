// Package grpcexample_test has the gRPC example of package meshnet. It is in this module so that programs which import
// meshnet do not inherit gRPC.
package grpcexample_test

import (
	"context"
	"fmt"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// A gRPC server that identifies its callers, and a client at another site.
func Example_gRPC() {
	zurich, lagos := startPair()
	defer zurich.Close()
	defer lagos.Close()

	identify := func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		remote, _ := peer.FromContext(ctx)
		caller, err := zurich.WhoIs(remote.Addr.String())
		if err != nil {
			return nil, status.Error(codes.Unauthenticated, err.Error())
		}
		fmt.Println("call from", caller.Site)
		return handle(ctx, request)
	}
	server := grpc.NewServer(grpc.UnaryInterceptor(identify))
	grpc_health_v1.RegisterHealthServer(server, health.NewServer())
	go server.Serve(must(zurich.Listen("tcp", ":50051"))) //nolint:errcheck // ends with Stop
	defer server.Stop()

	// The scheme passthrough keeps the name away from DNS. WireGuard encrypts, so gRPC need not.
	client := must(grpc.NewClient("passthrough:///zurich:50051",
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			return lagos.DialContext(ctx, "tcp", address)
		})))
	defer client.Close()
	reply := must(grpc_health_v1.NewHealthClient(client).Check(context.Background(), new(grpc_health_v1.HealthCheckRequest)))
	fmt.Println(reply.GetStatus())
	// Output:
	// call from lagos
	// SERVING
}

// startPair returns two members of a new mesh on an in-memory network.
func startPair() (zurich, lagos *meshnet.Gateway) {
	network := overlaytest.NewNetwork(overlaytest.Options{})
	config := func(i int) overlay.Config {
		host := network.Host(overlaytest.Underlay(i))
		return overlay.Config{Store: new(overlay.MemStore), ListenPacket: host.ListenPacket, LocalAddrs: host.Addrs}
	}
	first := config(0)
	must(overlay.Init(first.Store, overlay.InitRequest{Mesh: "example", Site: "zurich"}))
	zurich = must(meshnet.Start(context.Background(), meshnet.Config{Overlay: first}))
	ticket := must(zurich.Mesh().Ticket(overlay.TicketRequest{Site: "lagos"}))
	return zurich, must(meshnet.Start(context.Background(), meshnet.Config{Ticket: ticket.Text(), Overlay: config(1)}))
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
