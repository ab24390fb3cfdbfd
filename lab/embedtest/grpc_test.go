package embedtest

import (
	"bytes"
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/planetmesh/planetmesh/overlay"
)

// serveEcho answers any method with the messages that it gets.
func serveEcho(t *testing.T, m *overlay.Mesh) {
	l, err := m.Listen("tcp", ":80")
	check(t, err)
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		for message := new(wrapperspb.BytesValue); ; {
			if err := stream.RecvMsg(message); err != nil {
				return err
			}
			if err := stream.SendMsg(message); err != nil {
				return err
			}
		}
	}))
	go func() { _ = server.Serve(l) }() // ends with m
	t.Cleanup(server.Stop)
}

func mustEcho(t *testing.T, ctx context.Context, client *grpc.ClientConn, messages int, payload []byte) grpc.ClientStream {
	stream, err := client.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/test/echo", grpc.WaitForReady(true))
	for got := new(wrapperspb.BytesValue); err == nil && messages > 0; messages-- {
		if err = stream.SendMsg(wrapperspb.Bytes(payload)); err == nil {
			err = stream.RecvMsg(got)
		}
		if err == nil && !bytes.Equal(got.Value, payload) {
			t.Error("the echo differs")
		}
	}
	if err != nil {
		t.Error(err)
	}
	return stream
}

func TestGRPCStreamsAndReconnects(t *testing.T) {
	a := mustInit(t)
	store := mustJoin(t, a, "b")
	b := mustOpen(t, overlay.Config{Store: store})
	serveEcho(t, b)
	client, err := grpc.NewClient("passthrough:///b:80", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) { return a.DialContext(ctx, "tcp", address) }))
	check(t, err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	var streams sync.WaitGroup
	for i := range byte(8) {
		streams.Go(func() { mustEcho(t, ctx, client, 4, bytes.Repeat([]byte{i}, 1<<20)) })
	}
	streams.Wait()

	watch := mustEcho(t, ctx, client, 1, []byte("watch"))
	if t.Failed() {
		return
	}
	check(t, b.Close())
	if err := watch.RecvMsg(new(wrapperspb.BytesValue)); status.Code(err) != codes.Unavailable {
		t.Errorf("stream to a server that stopped: got %v, want %v", err, codes.Unavailable)
	}
	serveEcho(t, mustOpen(t, overlay.Config{Store: store}))
	mustEcho(t, ctx, client, 1, []byte("again"))
}
