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
	"syscall"
	"time"
)

// Limits of an agent. They ensure that an agent never has to be stopped manually.
const (
	maxLife     = 15 * time.Minute // lifetime of an agent; measuring 50 hosts takes half a minute
	maxReplies  = 20_000           // answers per second
	maxInbound  = 4096             // echo runs of peers for which an agent counts the requests
	maxClients  = 64               // TCP connections at once per port
	clientLimit = 5 * time.Second  // lifetime of an accepted TCP connection
)

// agent measures the paths between its host and its peers.
//
// Each request of the coordinator runs in a goroutine of its own. One further goroutine, receive, reads all datagrams: it
// answers the requests of peers, and passes their replies to the run that waits for them.
type agent struct {
	out  *lineWriter    // takes the replies to the coordinator
	work sync.WaitGroup // the goroutines that Serve waits for

	ready chan struct{} // closed when setup has set the three fields below
	self  uint16        // the index of this agent
	addr  netip.Addr    // the address that all sockets bind to
	sock  *socket       // the probe port

	mu           sync.Mutex                 // guards the rest
	peers        map[uint16]*peerState      // by index
	echoRuns     map[uint64]*echoRun        // the active echo runs of this agent, by ID
	sizeRuns     map[uint64]*sizeRun        // the active path MTU searches of this agent, by ID
	inbound      map[inboundKey]*inboundRun // the echo runs of peers
	budget       int                        // how many answers may still be sent in budgetSecond
	budgetSecond int64                      // the Unix time of the second to which budget applies
}

// peerState has the address of a peer's probe port, and the key that the agent shares with that peer.
type peerState struct {
	addr netip.AddrPort
	key  *pairKey
}

// Serve runs the agent. It reads requests from in and writes replies to out, until in ends, ctx is done or fifteen
// minutes have passed. Before Serve returns, it cancels the running requests and closes all sockets. The error is that of
// a malformed line, of reading from in, or of the context. The end of in is not an error.
func Serve(ctx context.Context, in io.Reader, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, maxLife)
	defer cancel()
	a := &agent{
		out: &lineWriter{w: out}, ready: make(chan struct{}), peers: make(map[uint16]*peerState),
		echoRuns: make(map[uint64]*echoRun), sizeRuns: make(map[uint64]*sizeRun), inbound: make(map[inboundKey]*inboundRun),
	}
	defer a.work.Wait()
	defer cancel() // This call runs before Wait, and ends the goroutines.
	requests, ended := make(chan Request), make(chan error, 1)
	// Serve does not wait for this goroutine: if in never ends, the goroutine stays blocked until the process exits.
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
	slots := make(chan struct{}, maxRunning) // holds one element for each running request
	for {
		select {
		case r := <-requests:
			slots <- struct{}{} // This cannot block forever, because running requests end with ctx.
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

// closeOnExit closes a socket when ctx, the context of the agent, ends.
func (a *agent) closeOnExit(ctx context.Context, c io.Closer) {
	a.work.Go(func() {
		<-ctx.Done()
		c.Close() //nolint:errcheck // nothing is buffered
	})
}

// serve handles one request and writes its reply. A write fails only if the session has ended, and the reply is then lost.
func (a *agent) serve(ctx context.Context, r Request) {
	answer, err := a.answer(ctx, r)
	answer.Version, answer.ID, answer.Error = protocolVersion, r.ID, describe(err)
	a.out.write(answer) //nolint:errcheck // the reader has gone, so in ends too
}

// answer runs the job of a request and returns its result. All jobs except a ServicesJob need a finished setup.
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

// setup opens the sockets, and runs the checks that need no peer.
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
	a.closeOnExit(ctx, sock)
	r := &Ready{ProbePort: sock.port()}
	if !s.Pods {
		a.inspect(ctx, s, r)
	}
	a.work.Go(a.receive) // ends when closeOnExit closes the socket
	close(a.ready)
	return r, nil
}

// inspect opens the TCP ports, and checks the address, the clock and the disk of the host.
func (a *agent) inspect(ctx context.Context, s *Setup, r *Ready) {
	for _, port := range s.Ports {
		a.open(ctx, s.Interface, port, r)
	}
	r.Duplicates = findDuplicates(ctx, s.Addr)
	ahead, err := clockAhead(ctx)
	r.ClockNanos = int64(ahead)
	r.ClockError = describe(err)
	if s.FsyncDir != "" {
		r.FsyncError = describe(measureFsync(ctx, s.FsyncDir, r))
	}
}

// open listens on a TCP port, only on the interface device if that is not empty, and records the outcome in r.
func (a *agent) open(ctx context.Context, device string, port uint16, r *Ready) {
	var lc net.ListenConfig
	if device != "" {
		lc.Control = func(_, _ string, raw syscall.RawConn) error {
			var err error
			control := raw.Control(func(fd uintptr) { err = bindToDevice(int(fd), device) })
			return errors.Join(control, err)
		}
	}
	l, err := lc.Listen(ctx, "tcp", netip.AddrPortFrom(a.addr, port).String())
	switch {
	case isInUse(err):
		r.Busy = append(r.Busy, port)
	case err != nil:
		r.Failed = append(r.Failed, fmt.Sprintf("port %d: %v", port, err))
	default:
		a.closeOnExit(ctx, l)
		r.Listening = append(r.Listening, port)
		a.work.Go(func() { a.accept(ctx, l) }) // ends when closeOnExit closes l
	}
}

// setPeers replaces the agent's list of peers. If an entry is invalid, the old list stays.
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

// key returns the key that the agent shares with a peer, or nil for an unknown peer.
func (a *agent) key(index uint16) *pairKey {
	if p, err := a.peer(index); err == nil {
		return p.key
	}
	return nil
}

// quantiles sorts values in place and returns their quantiles. Without values, it returns the zero value.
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
