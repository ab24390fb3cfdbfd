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
	// maxConns bounds the TCP connections of one listener; further connections wait in its backlog.
	maxConns = 4096
	// maxFlows bounds the UDP flows of one port; a further flow replaces the least recently used flow.
	maxFlows = 512
	// flowQueue is how many datagrams of a flow can wait, as they do while its destination is dialled.
	flowQueue = 64
	// retryPause follows an error of a listener, such as too many open files.
	retryPause = 100 * time.Millisecond
)

// side is where a forwarded port listens: the host or the mesh.
type side interface {
	Listen(network, address string) (net.Listener, error)
	ListenPacket(network, address string) (net.PacketConn, error)
}

// forward listens at address on the side from, and passes each TCP connection or UDP flow on to the address to, through dial.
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
		slots := make(chan struct{}, maxConns) // has a value for each open connection
		failures := newFailureLog(s.log)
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

// forwardUDP reads the datagrams of a port until the port is closed. Each source address gets a flow with its own
// connection to the destination, so that replies find their client.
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
		default: // the queue is full: drop the datagram, as a full socket buffer does
		}
	}
}

// evictOldest ends the flow whose client has been silent the longest.
func evictOldest(flows map[string]*udpFlow) {
	oldest := slices.MinFunc(slices.Collect(maps.Values(flows)), func(a, b *udpFlow) int { return cmp.Compare(a.lastUsed, b.lastUsed) })
	oldest.cancel()
	delete(flows, oldest.client.String())
}

// udpFlow is the traffic of one client at a forwarded port, as a connection for netcopy.UDP. Read returns the client's
// datagrams, and Write sends a reply to the client.
type udpFlow struct {
	port     net.PacketConn
	client   net.Addr
	queue    chan []byte // the datagrams from the client
	closed   <-chan struct{}
	cancel   context.CancelFunc
	lastUsed uint64 // the port's count of datagrams at the client's last datagram; only forwardUDP uses it
}

// startFlow returns a new flow at once. A goroutine connects to the destination, and copies in both directions.
func (s *Set) startFlow(ctx context.Context, port net.PacketConn, client net.Addr, connect func(context.Context) (net.Conn, error)) *udpFlow {
	ctx, cancel := context.WithCancel(ctx)
	f := &udpFlow{port: port, client: client, queue: make(chan []byte, flowQueue), closed: ctx.Done(), cancel: cancel}
	s.running.Go(func() {
		defer cancel()
		if server, err := connect(ctx); err == nil {
			_ = netcopy.UDP(ctx, f, server) // after an error, the client's next datagram starts a new flow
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
