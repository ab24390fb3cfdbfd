package link

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/egress"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/tlstunnel"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Errors that callers branch on.
var (
	ErrNoPath      = errors.New("no path to peer")
	ErrUnknownPeer = errors.New("unknown peer")
	ErrNoBoot      = errors.New("boot id of peer not known yet")
	ErrOversize    = fmt.Errorf("datagram too long: %w", syscall.EMSGSIZE)
)

// Config is what a Port is made from. None of it can change later.
type Config struct {
	Mesh trust.MeshID
	Own  OwnKeys

	// Port is the UDP port; 0 lets the system choose.
	Port uint16

	// ListenPacket, if not nil, is used instead of real UDP. Its connection
	// must honour read deadlines, and its addresses are *net.UDPAddr.
	ListenPacket func(ctx context.Context, port uint16) (net.PacketConn, error)

	// Shared says that the kernel's WireGuard shares the port, and gets the WireGuard packets that arrive there (hop.go).
	Shared bool

	// Offload has the switches of UDP GSO and GRO.
	Offload meshtypes.Offload

	// DSCP copies the DSCP of packets to the outer header, also that of relayed datagrams.
	DSCP bool

	// ECN says that the device reads udp.TOSOf and passes CE marks inwards. Otherwise the Port drops
	// marked packets, so that their sender slows down all the same.
	ECN bool

	// AES says that the device has AES-256-GCM; see Endpoint.UsesAES.
	AES bool

	// TLS enables paths over TLS (see TLSPath) and from second ports. It is ignored with ListenPacket, which those paths
	// would bypass.
	TLS bool

	// Egress has the queues of relayed datagrams. The Port closes it. With nil, the Port has queues of its own.
	Egress *egress.Sender

	// FewSockets and Overloads are passed on to udp.Config, which documents them.
	FewSockets bool
	Overloads  *atomic.Uint64

	// Files is passed on to udp.Config too.
	Files udp.Files

	// Logger may be nil for silence.
	Logger *slog.Logger
}

// Handler gets what arrives for this gateway. Its methods are called from
// receive goroutines, several at a time, and must not block.
type Handler interface {
	// Probe is called for an authenticated probe reply, and reports whether the reply answers an outstanding challenge.
	// Only such a reply may change any state. from is unauthenticated.
	Probe(from via.Path, peer trust.GatewayID, p Probe) (counts bool)
	// OnProbe is called after the Port has answered an authenticated probe of a peer. boot is the boot ID in the probe.
	// The probe may be a replay, so the call is only a hint.
	OnProbe(peer trust.GatewayID, boot trust.BootID)
	// OnProbeFrom is called after OnProbe with the address that the probe came from.
	OnProbeFrom(peer trust.GatewayID, from via.Path)
	// OnAESFilter is called once when a filter makes the pair return to WireGuard's own cipher, which lasts until either restarts.
	OnAESFilter(peer trust.GatewayID)
	// Gossip is called for an authenticated gossip datagram that was not seen
	// before. b may be used and changed during the call only.
	Gossip(peer trust.GatewayID, boot trust.BootID, b []byte)
}

// Port is the one UDP port of a gateway. Make one with Open. All methods are safe for concurrent use.
//
// A WireGuard device (receiver.go) or Run (lane.go) reads batches from the socket. Both pass each batch to demux, which handles
// the mesh's own datagrams and leaves the WireGuard packets. Everything that is sent goes through sock, a multiSocket.
type Port struct {
	mesh   trust.MeshID
	own    OwnKeys
	log    *slog.Logger
	sock   socket
	egress *egress.Sender
	batch  int  // the socket's batch size
	ecn    bool // the device passes CE marks inwards (Config.ECN)
	aes    bool // the device has AES-256-GCM (Config.AES)
	tags   *tagger
	rtts   *rttCache
	bind   bind
	lanes  []*lane

	reading atomic.Int32 // how many lanes Run is reading from

	handler atomic.Pointer[Handler]

	users  atomic.Pointer[Users]
	holder atomic.Pointer[Holder]

	sources        sourceTable     // the local address for each remote address
	relayEndpoints relayEndpoints  // the paths to peers through relays
	forwarder      forwarder       // this gateway's own work as a relay
	reassembler    reassembler     // the fragments of incomplete packets
	hops           *hops           // the loopback sockets for the kernel's WireGuard; nil unless Config.Shared
	tunnels        *tlstunnel.Pool // the TLS connections; nil if paths over TLS are off
	secondPorts    *secondPorts    // nil whenever tunnels is nil
	stream         streamConn
	counters       counters

	closeOnce sync.Once
	closeErr  error
	done      chan struct{} // closed by Close

	mu             sync.RWMutex // guards the fields below
	peers          map[trust.GatewayID]*peer
	endpoints      map[trust.GatewayID]*Endpoint      // only ever grows: WireGuard holds on to them
	gossipCounters map[trust.GatewayID]*gossipCounter // only ever grows
	index          map[keyID]keyOwner                 // the keys of received datagrams

	deviceMu sync.Mutex    // guards the fields below
	device   bool          // the bind is open
	idle     chan struct{} // closed while device is false
}

// Open opens the UDP port. Received packets wait in the socket until Run reads them, or a WireGuard device that has opened
// the Bind. If the port is in use, the error has the port number and matches syscall.EADDRINUSE. A host without IPv6, or
// without IPv4, is fine. ctx bounds Open only.
func Open(ctx context.Context, cfg Config) (*Port, error) {
	rtts := newRTTCache()
	sock, err := openSocket(ctx, &cfg, rtts)
	if err != nil {
		return nil, fmt.Errorf("udp port %d: %w", cfg.Port, err)
	}
	p := &Port{
		mesh: cfg.Mesh, own: cfg.Own, log: cfg.Logger, ecn: cfg.ECN, aes: cfg.AES, egress: cfg.Egress,
		batch: sock.batchSize(), tags: newTagger(cfg.Mesh), rtts: rtts,
		done:           make(chan struct{}),
		peers:          make(map[trust.GatewayID]*peer),
		endpoints:      make(map[trust.GatewayID]*Endpoint),
		gossipCounters: make(map[trust.GatewayID]*gossipCounter),
		index:          make(map[keyID]keyOwner),
		idle:           make(chan struct{}),
	}
	if p.log == nil {
		p.log = slog.New(slog.DiscardHandler)
	}
	if p.egress == nil {
		p.egress = egress.NewSender()
	}
	out := &multiSocket{socket: sock, owner: p}
	if cfg.TLS && cfg.ListenPacket == nil {
		out.inbox = newInbox(sock.lanes())
		p.secondPorts = &secondPorts{inbox: out.inbox, byPath: make(map[via.Path]*secondPort)}
		p.tunnels = tlstunnel.New(tlstunnel.Config{
			Receive:        out.inbox.put,
			IsMeshDatagram: p.ofMesh,
			Proxy:          tlstunnel.ProxyFromEnvironment,
			Logger:         p.log,
		})
	}
	p.sock = out
	if cfg.Shared {
		p.hops = newHops()
	}
	close(p.idle) // no device is open yet
	p.bind.port = p
	p.stream.init(p)
	for range p.sock.lanes() {
		p.lanes = append(p.lanes, newLane())
	}
	return p, nil
}

// openSocket opens real UDP, or the connection of cfg.ListenPacket if that is set.
func openSocket(ctx context.Context, cfg *Config, rtts *rttCache) (socket, error) {
	if cfg.ListenPacket == nil {
		options := udp.Config{
			Offload:    cfg.Offload,
			DSCP:       cfg.DSCP,
			IsData:     isData,
			RTT:        rtts.lookup,
			Files:      cfg.Files,
			FewSockets: cfg.FewSockets,
			Overloads:  cfg.Overloads,
		}
		if cfg.Shared { // some of the datagrams that the kernel would coalesce are for another socket
			options.Offload.UDPGRO = meshtypes.OffloadOff
		}
		return openReal(cfg.Port, func() conn.Bind { return udp.NewBind(options) })
	}
	pc, err := cfg.ListenPacket(ctx, cfg.Port)
	if err != nil {
		return nil, err
	}
	return newPacketSocket(pc)
}

// Close closes the socket. Everything that waits on the Port returns
// net.ErrClosed; Run returns nil. Idempotent.
func (p *Port) Close() error {
	p.closeOnce.Do(func() {
		close(p.done)
		p.closeErr = p.sock.close()
		p.hops.close()
		p.egress.Close()
	})
	return p.closeErr
}

func (p *Port) isClosed() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// LocalPort returns the number of the UDP port.
func (p *Port) LocalPort() uint16 { return p.sock.port() }

// Handle sets the receiver of replies and gossip. With nil they are counted and dropped.
func (p *Port) Handle(h Handler) {
	if h == nil {
		p.handler.Store(nil)
		return
	}
	p.handler.Store(&h)
}

// setDevice notes whether a device reads from the socket.
func (p *Port) setDevice(open bool) {
	p.deviceMu.Lock()
	defer p.deviceMu.Unlock()
	if open == p.device {
		return
	}
	p.device = open
	if open {
		p.idle = make(chan struct{})
	} else {
		close(p.idle)
	}
}

// whenIdle returns a channel that is closed while no device is open.
func (p *Port) whenIdle() <-chan struct{} {
	p.deviceMu.Lock()
	defer p.deviceMu.Unlock()
	return p.idle
}

func (p *Port) deviceOpen() bool {
	p.deviceMu.Lock()
	defer p.deviceMu.Unlock()
	return p.device
}

// write sends the control datagram b, with pk as scratch space. sent, if not nil, counts the datagram.
func (p *Port) write(pk *packet, b []byte, to conn.Endpoint, sent *atomic.Uint64) error {
	pk.list[0] = b
	err := p.sock.send(pk.list[:], to)
	pk.list[0] = nil
	return p.countSend(err, sent)
}

// countSend counts the result of sending a control datagram: a failure as a send error, and a success in sent, if that is
// not nil. It returns err, or net.ErrClosed for a failure on a closed Port.
func (p *Port) countSend(err error, sent *atomic.Uint64) error {
	if err != nil {
		p.counters.sendErrors.Add(1)
		if p.isClosed() {
			return net.ErrClosed
		}
		return err
	}
	if sent != nil {
		sent.Add(1)
	}
	return nil
}
