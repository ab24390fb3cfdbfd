package proxy

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/netcopy"
)

const (
	// maxConns bounds the TCP connections of one listener; further ones wait in its backlog.
	maxConns = 4096
	// maxFlows bounds the UDP flows of one port; a further one replaces the least recently used.
	maxFlows = 512
	// flowQueue is how many datagrams of a flow wait while it is dialled.
	flowQueue = 64
	// retryPause follows an error of a listener, such as too many open files.
	retryPause = 100 * time.Millisecond
)

// side is where a forwarded port listens: the host or the mesh.
type side interface {
	Listen(network, address string) (net.Listener, error)
	ListenPacket(network, address string) (net.PacketConn, error)
}

// forward listens at an address of one side, and passes everything on to an address that dial reaches.
func (s *Set) forward(ctx context.Context, from side, network, address string, dial dialFunc, to string) error {
	connect := func(ctx context.Context) (net.Conn, error) { return dial(ctx, network, to) }
	if network == "udp" {
		port, err := from.ListenPacket(network, address)
		if err != nil {
			return err
		}
		s.closeAtEnd(ctx, port)
		s.running.Go(func() { s.forwardUDP(ctx, port, connect) })
	} else {
		l, err := from.Listen(network, address)
		if err != nil {
			return err
		}
		s.accept(ctx, l, func(client net.Conn) {
			server, err := connect(ctx)
			if err != nil {
				netcopy.Reset(client)
				return
			}
			netcopy.TCP(ctx, client, server)
		})
	}
	s.log.Info("port is forwarded", "protocol", network, "listen", address, "to", to)
	return nil
}

// accept calls handle in a goroutine for each connection of l, until ctx ends.
func (s *Set) accept(ctx context.Context, l net.Listener, handle func(net.Conn)) {
	s.closeAtEnd(ctx, l)
	s.running.Go(func() {
		slots, failures := make(chan struct{}, maxConns), newFailureLog(s.log)
		for {
			conn, err := l.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			}
			if err != nil {
				failures.report(err)
				time.Sleep(retryPause)
				continue
			}
			slots <- struct{}{}
			s.running.Go(func() {
				defer func() { <-slots }()
				handle(conn)
			})
		}
	})
}

// forwardUDP gives each source address of a port a connection of its own, so that replies find their client.
func (s *Set) forwardUDP(ctx context.Context, port net.PacketConn, connect func(context.Context) (net.Conn, error)) {
	flows := make(map[string]*udpFlow)
	buf := make([]byte, netcopy.MaxDatagram)
	for count := uint64(0); ; count++ {
		n, client, err := port.ReadFrom(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // an ICMP error for an earlier reply
			continue
		}
		f := flows[client.String()]
		if f == nil || f.isClosed() {
			if f == nil && len(flows) == maxFlows {
				evictOldest(flows)
			}
			f = s.startFlow(ctx, port, client, connect)
			flows[client.String()] = f
		}
		f.lastUsed = count
		select {
		case f.queue <- bytes.Clone(buf[:n]):
		default: // as in a full socket buffer
		}
	}
}

func evictOldest(flows map[string]*udpFlow) {
	oldest := slices.MinFunc(slices.Collect(maps.Values(flows)), func(a, b *udpFlow) int { return cmp.Compare(a.lastUsed, b.lastUsed) })
	oldest.cancel()
	delete(flows, oldest.client.String())
}

// udpFlow is the datagrams of one client at a port.
type udpFlow struct {
	port     net.PacketConn
	client   net.Addr
	queue    chan []byte
	closed   <-chan struct{}
	cancel   context.CancelFunc
	lastUsed uint64 // only forwardUDP uses it
}

func (s *Set) startFlow(ctx context.Context, port net.PacketConn, client net.Addr, connect func(context.Context) (net.Conn, error)) *udpFlow {
	ctx, cancel := context.WithCancel(ctx)
	f := &udpFlow{port: port, client: client, queue: make(chan []byte, flowQueue), closed: ctx.Done(), cancel: cancel}
	s.running.Go(func() {
		defer cancel()
		if server, err := connect(ctx); err == nil {
			_ = netcopy.UDP(ctx, f, server) // the next datagram starts a new flow
		}
	})
	return f
}

func (f *udpFlow) Read(b []byte) (int, error) {
	select {
	case datagram := <-f.queue:
		return copy(b, datagram), nil
	case <-f.closed:
		return 0, net.ErrClosed
	}
}

func (f *udpFlow) Write(b []byte) (int, error) { return f.port.WriteTo(b, f.client) }

func (f *udpFlow) Close() error {
	f.cancel()
	return nil
}

func (f *udpFlow) isClosed() bool {
	select {
	case <-f.closed:
		return true
	default:
		return false
	}
}
