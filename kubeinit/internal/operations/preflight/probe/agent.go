package probe

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// Limits of an agent. They ensure that an agent never has to be stopped manually.
const (
	maxLife     = 15 * time.Minute // of an agent; 50 hosts take half a minute
	maxReplies  = 20_000           // answers per second
	maxInbound  = 4096             // runs of which an agent counts what it received
	maxClients  = 64               // TCP connections at once per port
	clientLimit = 5 * time.Second  // for one TCP connection
)

// agent measures between its host and others.
type agent struct {
	out  *lineWriter
	work sync.WaitGroup // everything that Serve waits for

	ready chan struct{} // closed when setup is done
	self  uint16
	addr  netip.Addr
	sock  *socket

	mu      sync.Mutex // guards the rest
	peers   map[uint16]*peerState
	runs    map[uint64]*echoRun
	sizes   map[uint64]*sizeRun
	inbound map[inboundKey]*inboundRun
	// budget is how many answers may still be sent in the second window.
	budget int
	window int64
}

type peerState struct {
	addr netip.AddrPort
	key  *pairKey
}

type inboundKey struct {
	from uint16
	run  uint64
}

// inboundRun is what arrived of a run that a peer began.
type inboundRun struct {
	count     int
	reordered int
	highest   uint32
	seen      map[uint32]struct{} // at most MaxProbes
	from      netip.Addr
}

// Serve is the agent: it obeys the requests that come on in and answers on out,
// until in ends, ctx is done or fifteen minutes are over. All that it has opened is closed
// when it returns; a request that is being worked on is given up. The error says what
// was wrong with a line or with out; the end of in is none.
func Serve(ctx context.Context, in io.Reader, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, maxLife)
	defer cancel()
	a := &agent{
		out: &lineWriter{w: out}, ready: make(chan struct{}), peers: make(map[uint16]*peerState),
		runs: make(map[uint64]*echoRun), sizes: make(map[uint64]*sizeRun), inbound: make(map[inboundKey]*inboundRun),
	}
	defer a.work.Wait()
	defer cancel()
	requests, ended := make(chan Request), make(chan error, 1)
	// Ends with in; where in never ends, with the process.
	go func() {
		ended <- readLines(in, func(line []byte) error {
			r, err := parseRequest(line)
			if err != nil {
				return err
			}
			select {
			case requests <- r:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	}()
	for slots := make(chan struct{}, maxRunning); ; {
		select {
		case r := <-requests:
			slots <- struct{}{} // a running request ends with ctx at the latest
			a.work.Go(func() {
				defer func() { <-slots }()
				a.serve(ctx, r)
			})
		case err := <-ended:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// own closes a socket when the agent ends.
func (a *agent) own(ctx context.Context, c io.Closer) {
	a.work.Go(func() {
		<-ctx.Done()
		c.Close() //nolint:errcheck // nothing is buffered
	})
}

// serve does one request. What out does not take is lost with the session.
func (a *agent) serve(ctx context.Context, r Request) {
	answer, err := a.answer(ctx, r)
	answer.Version, answer.ID, answer.Error = protocolVersion, r.ID, describe(err)
	a.out.write(answer) //nolint:errcheck // the reader has gone, so in ends too
}

func (a *agent) answer(ctx context.Context, r Request) (Reply, error) {
	if r.Setup != nil {
		ready, err := a.setup(ctx, r.Setup)
		return Reply{Ready: ready}, err
	}
	if r.Services != nil {
		return Reply{Services: r.Services.run(ctx)}, nil
	}
	select {
	case <-a.ready:
	default:
		return Reply{}, errors.New("request before setup")
	}
	switch {
	case r.Peers != nil:
		return Reply{}, a.setPeers(r.Peers.Peers)
	case r.Connect != nil:
		ports, err := a.connect(ctx, r.Connect)
		return Reply{Ports: ports}, err
	case r.Echo != nil:
		echo, err := a.echo(ctx, r.Echo)
		return Reply{Echo: echo}, err
	case r.Count != nil:
		return Reply{Count: a.countOf(r.Count)}, nil
	case r.Size != nil:
		size, err := a.size(ctx, r.Size)
		return Reply{Size: size}, err
	}
	return Reply{}, errors.New("empty request")
}

// setup opens sockets and tries what concerns the host alone.
func (a *agent) setup(ctx context.Context, s *Setup) (*Ready, error) {
	select {
	case <-a.ready:
		return nil, errors.New("setup comes twice")
	default:
	}
	if !s.Addr.IsValid() || len(s.Ports) > maxPorts {
		return nil, errors.New("setup without an address, or with too many ports")
	}
	a.self, a.addr = s.Self, s.Addr
	sock, err := listenProbe(netip.AddrPortFrom(s.Addr, s.ProbePort), s.Pods)
	if err != nil {
		return nil, err
	}
	a.sock = sock
	a.own(ctx, sock)
	r := &Ready{ProbePort: sock.port()}
	if !s.Pods {
		a.inspect(ctx, s, r)
	}
	a.work.Go(a.receive) // ends when own closes the socket
	close(a.ready)
	return r, nil
}

// inspect opens the TCP ports, and checks the address, the clock and the disk of the host.
func (a *agent) inspect(ctx context.Context, s *Setup, r *Ready) {
	for _, port := range s.Ports {
		a.open(ctx, port, r)
	}
	r.Duplicates = findDuplicates(ctx, s.Addr)
	ahead, err := clockAhead(ctx)
	r.ClockNanos, r.ClockError = int64(ahead), describe(err)
	if s.FsyncDir != "" {
		r.FsyncError = describe(tryFsync(ctx, s.FsyncDir, r))
	}
}

// open listens on a port, or records why it cannot.
func (a *agent) open(ctx context.Context, port uint16, r *Ready) {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", netip.AddrPortFrom(a.addr, port).String())
	switch {
	case isInUse(err):
		r.Busy = append(r.Busy, port)
	case err != nil:
		r.Failed = append(r.Failed, fmt.Sprintf("port %d: %v", port, err))
	default:
		a.own(ctx, l)
		r.Listening = append(r.Listening, port)
		a.work.Go(func() { a.accept(ctx, l) }) // ends when own closes l
	}
}

func (a *agent) setPeers(list []Peer) error {
	if len(list) > MaxPeers {
		return fmt.Errorf("%d peers, at most %d are accepted", len(list), MaxPeers)
	}
	states := make(map[uint16]*peerState, len(list))
	for _, p := range list {
		if !p.Addr.IsValid() || len(p.Key) < 16 {
			return fmt.Errorf("peer %d has no address or no key", p.Index)
		}
		states[p.Index] = &peerState{addr: netip.AddrPortFrom(p.Addr, p.ProbePort), key: newPairKey(p.Key)}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.peers = states
	return nil
}

func (a *agent) peer(index uint16) (*peerState, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if p := a.peers[index]; p != nil {
		return p, nil
	}
	return nil, fmt.Errorf("no peer %d", index)
}

// key returns nil for an unknown peer.
func (a *agent) key(index uint16) *pairKey {
	if p, err := a.peer(index); err == nil {
		return p.key
	}
	return nil
}

// receive handles datagrams until the socket is closed.
func (a *agent) receive() {
	buf := make([]byte, 65536)
	out := make([]byte, 0, packetLen)
	for {
		d, err := a.sock.read(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue // an ICMP error of an earlier datagram
		}
		p, err := parsePacket(d.payload, a.self, a.key)
		if err != nil {
			continue // unauthenticated datagrams get no reply
		}
		switch p.kind {
		case kindEcho:
			a.handleEcho(p, d, out)
		case kindSize:
			a.handleSize(p, d, out)
		case kindEchoReply:
			a.mu.Lock()
			run := a.runs[p.run]
			a.mu.Unlock()
			if run != nil {
				run.answered(p, d)
			}
		case kindSizeAck:
			a.mu.Lock()
			run := a.sizes[p.run]
			a.mu.Unlock()
			if run != nil {
				run.arrived(p)
			}
		}
	}
}

// mayAnswer says whether one more datagram may be sent in answer.
func (a *agent) mayAnswer() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if now := time.Now().Unix(); now != a.window {
		a.window, a.budget = now, maxReplies
	}
	a.budget--
	return a.budget >= 0
}

// handleEcho counts a request and replies to its source address, so that the reply passes a NAT. The reply is as
// long as the request.
func (a *agent) handleEcho(p packet, d datagram, out []byte) {
	a.mu.Lock()
	k := inboundKey{p.from, p.run}
	h := a.inbound[k]
	if h == nil && len(a.inbound) < maxInbound {
		h = &inboundRun{seen: make(map[uint32]struct{})}
		a.inbound[k] = h
	}
	fresh := h != nil && h.add(p.seq, d.from.Addr())
	count := 0
	if h != nil {
		count = h.count
	}
	a.mu.Unlock()
	if !fresh || !a.mayAnswer() {
		return
	}
	back := packet{
		kind: kindEchoReply, ttl: d.ttl, from: a.self, to: p.from, run: p.run, seq: p.seq, count: uint32(count),
		sent: p.sent, arrived: d.at, seen: d.from.Addr(), padding: p.padding,
	}
	a.send(&back, d.from, out)
}

// add returns false for a datagram that was there before.
func (h *inboundRun) add(seq uint32, from netip.Addr) bool {
	if _, again := h.seen[seq]; again || len(h.seen) >= MaxProbes {
		return false
	}
	h.seen[seq] = struct{}{}
	if h.count > 0 && seq < h.highest {
		h.reordered++
	}
	h.highest = max(h.highest, seq)
	h.count++
	h.from = from
	return true
}

func (a *agent) handleSize(p packet, d datagram, out []byte) {
	if !a.mayAnswer() {
		return
	}
	back := packet{kind: kindSizeAck, ttl: d.ttl, from: a.self, to: p.from, size: p.size, run: p.run, seq: p.seq, sent: p.sent, arrived: d.at, seen: d.from.Addr()}
	a.send(&back, d.from, out)
}

// send adds the timestamp and the MAC to a reply as late as possible. A reply that cannot be sent counts as lost.
func (a *agent) send(p *packet, to netip.AddrPort, buf []byte) {
	key := a.key(p.to)
	if key == nil {
		return
	}
	p.answered = time.Now().UnixNano()
	a.sock.write(p.append(buf[:0], key), to) //nolint:errcheck // counted as lost by the peer
}

func (a *agent) countOf(c *CountJob) *CountResult {
	a.mu.Lock()
	defer a.mu.Unlock()
	h := a.inbound[inboundKey{c.Peer, c.Run}]
	if h == nil {
		return &CountResult{}
	}
	return &CountResult{Received: h.count, Reordered: h.reordered, From: h.from}
}

// quantiles sorts values and describes them; of none it returns the zero value.
func quantiles(values []int64) Quantiles {
	if len(values) == 0 {
		return Quantiles{}
	}
	slices.Sort(values)
	at := func(percent int) int64 {
		rank := (len(values)*percent + 99) / 100 // nearest rank, from 1
		return values[max(rank, 1)-1]
	}
	return Quantiles{Min: values[0], P50: at(50), P90: at(90), P99: at(99), Max: values[len(values)-1]}
}
