package stream

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// Stream types of docs/dev/protocol.md, section 4: the first byte of a stream.
const (
	TypeIntroduction byte = 1
	TypeEnrolment    byte = 2
	TypeAntiEntropy  byte = 3
	TypeGossip       byte = 4
	TypeAPI          byte = 5
	TypeDirectory    byte = 6
	TypeDNS          byte = 7
	TypeContents     byte = 8
)

// These are the largest messages in bytes (docs/dev/protocol.md, sections 2 and 4), and the limits of connections.
const (
	MaxIntroduction  = 16 << 10
	MaxEnrolRequest  = 4 << 10
	MaxEnrolReply    = 64 << 10
	maxStreams       = 8                // of one connection, for each side (section 4)
	idleTimeout      = 60 * time.Second // so that unauthenticated and departed peers hold no memory
	handshakeIdle    = 5 * time.Second  // silence that ends a handshake; twice this ends it in any case
	introduceTimeout = 10 * time.Second // from the end of the handshake to an accepted introduction
	dialTimeout      = 15 * time.Second // handshake and introduction
	enrolTimeout     = 30 * time.Second // life of a connection for enrolment (section 4)
	openTimeout      = 10 * time.Second // until a peer lets us open one more stream
	typeTimeout      = 10 * time.Second // until the first byte of a stream is there
	drainInterval    = 5 * time.Second  // between two checks whether a replaced connection still has streams
	drainLimit       = 60 * time.Second // life of a replaced connection; no stream lives longer
	maxDials         = 64               // own dials in flight
)

// Errors of this package that a caller may want to tell apart.
var (
	// ErrClosed is returned once Run has ended. It also is net.ErrClosed.
	ErrClosed = fmt.Errorf("streams are closed: %w", net.ErrClosed)
	// ErrNoPath is returned by OpenStream for a peer that has neither a connection nor a validated path.
	ErrNoPath = errors.New("no validated path")
	// ErrRefused means that the other end did not accept our introduction.
	ErrRefused = errors.New("introduction refused")
	// ErrWrongPeer means that another gateway answered at the address of a peer.
	ErrWrongPeer = errors.New("another gateway answered")
	// ErrTooMuch is returned by reads beyond the byte limit of a stream.
	ErrTooMuch = errors.New("stream exceeds its byte limit")
)

// Application error codes of QUIC connections and streams, as sent to the peer.
const (
	codeClosed   = 0 // we are going away, or are done
	codeReplaced = 1 // another connection is used
	codeRefused  = 2 // introduction not accepted
	codeProtocol = 3 // the peer has broken a rule of docs/dev/protocol.md, section 4, or is too slow
)

// Stream is one stream of a connection. Close ends both directions and frees the stream. CloseWrite only says that
// nothing more will be written. Every stream has its own deadline and byte limit ([Limit]), and a caller can only set
// earlier deadlines. A Stream is safe for one reader and one writer at a time; Close may be called at any time.
type Stream interface {
	net.Conn
	// CloseWrite ends the direction from here to the peer.
	CloseWrite() error
}

// Handler serves a stream that a peer opened. The stream is closed when it
// returns. ctx ends with the connection, at latest with Run.
type Handler func(ctx context.Context, peer trust.GatewayID, s Stream)

// Limit bounds one stream. Zero fields mean the default of the stream type.
type Limit struct {
	Lifetime time.Duration // from opening to the end
	Bytes    int64         // that may be read
}

// defaultLimits are the numbers of docs/dev/protocol.md, section 4. The API limit is a request and a response.
var defaultLimits = map[byte]Limit{
	TypeAntiEntropy: {30 * time.Second, 16 << 20},
	TypeContents:    {30 * time.Second, 16 << 20},
	TypeDirectory:   {30 * time.Second, 16 << 20},
	TypeGossip:      {10 * time.Second, 4 << 20},
	TypeAPI:         {60 * time.Second, 1<<20 + 64<<10},
	TypeDNS:         {30 * time.Second, 64 << 20},
}

// fallbackLimit is for stream types that this package does not know by name.
var fallbackLimit = Limit{30 * time.Second, 1 << 20}

// Config says with whom a Transport speaks and what about. Conn and Identity
// are required; the callbacks may be called from several goroutines at once.
type Config struct {
	// Conn carries QUIC packets. It must honour SetReadDeadline, and its addresses must be *net.UDPAddr or
	// have a method AddrPort() netip.AddrPort. It is not closed by this package.
	Conn net.PacketConn
	// Identity is the key that TLS proves.
	Identity ed25519.PrivateKey
	// Introduce returns our introduction object, at most MaxIntroduction bytes. It is nil on a joining machine, which
	// has no introduction yet and only calls Transport.Enrol.
	Introduce func() []byte
	// Verify checks an introduction, and returns the gateway that it introduces. identity is the key that the other end
	// has proven with TLS. An error refuses the introduction and closes the connection. Verify is called with our own
	// identity too, if another machine has that key. If Verify is nil, all introductions are refused.
	Verify func(identity trust.IdentityKey, intro []byte, from via.Path) (trust.GatewayID, error)
	// Path returns the validated path of a peer, for OpenStream. If Path is nil, no peer has a path.
	Path func(peer trust.GatewayID) (via.Path, bool)
	// RTT returns how long an answer of a peer may take at present, or 0. It may be nil.
	RTT func(peer trust.GatewayID) time.Duration
	// Proven reports whether an address was validated recently, so that a connection from it needs no Retry. If Proven
	// is nil, every client gets a Retry.
	Proven func(addr netip.AddrPort) bool
	// Stopped is called when a peer announces that it is shutting down. It may be nil.
	Stopped func(peer trust.GatewayID)
	// Refused is called when a dial of OpenStream ends with ErrRefused. It must not block, and may be nil.
	Refused func(peer trust.GatewayID)
	// Enrol answers an encrypted enrolment request. An error resets the stream. nil refuses all.
	Enrol func(ctx context.Context, sealed []byte, from via.Path) ([]byte, error)
	// Handlers serve the other stream types; a type without handler is refused.
	Handlers map[byte]Handler
	// Limits replaces the limits of stream types, for streams of both directions.
	Limits map[byte]Limit
	// PerSource is how many Initial packets one source (IPv4 /32, IPv6 /64) may send in a second. The burst is twice as
	// large. A regular handshake takes three such packets. Zero means 20.
	PerSource int
	// Pending is how many clients may be between their first packet and their accepted introduction. One source gets a
	// quarter of that number. Clients at proven addresses are counted separately, with the same limits. Zero means 64.
	Pending int
	// Logger gets debug lines about connections; nil is silent.
	Logger *slog.Logger
}

// Transport makes and accepts connections between identities. New starts
// nothing; Run serves until its context ends. All methods are safe for
// concurrent use; those that dial wait until Run has begun.
type Transport struct {
	cfg       Config
	log       *slog.Logger
	identity  trust.IdentityKey
	server    *tls.Config
	client    *tls.Config
	filter    *packetFilter // drops foreign packets, and limits the rate of each source, before quic-go reads them
	admit     *admission    // limits the clients that have not introduced themselves yet
	count     counters
	dialSlots chan struct{} // holds a token for each own dial in flight
	started   chan struct{} // closed when quic is set
	done      chan struct{} // closed when Run is ending
	quic      *quic.Transport

	mu          sync.Mutex // guards everything below; never held over I/O or callbacks
	running     bool
	closed      bool
	wg          sync.WaitGroup                  // all goroutines of Run; Add only under mu while not closed
	open        map[*quic.Conn]struct{}         // every connection past its handshake, also before its introduction
	peers       map[trust.GatewayID]*peerConns  // the connections whose introduction was accepted
	sharedDials map[trust.GatewayID]*sharedDial // the dials in flight for OpenStream
	serial      uint64                          // conn.serial of the latest registered connection
}

// New returns a Transport that does nothing yet.
func New(cfg Config) (*Transport, error) {
	if cfg.Conn == nil {
		return nil, errors.New("stream transport: no packet connection")
	}
	if len(cfg.Identity) != ed25519.PrivateKeySize {
		return nil, fmt.Errorf("stream transport: identity key of %d bytes", len(cfg.Identity))
	}
	for _, typ := range []byte{TypeIntroduction, TypeEnrolment} {
		if cfg.Handlers[typ] != nil {
			return nil, fmt.Errorf("stream transport: handler for stream type %d", typ)
		}
	}
	if cfg.PerSource <= 0 {
		cfg.PerSource = 20
	}
	if cfg.Pending <= 0 {
		cfg.Pending = 64
	}
	log := cfg.Logger
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	t := &Transport{
		cfg:         cfg,
		log:         log,
		dialSlots:   make(chan struct{}, maxDials),
		started:     make(chan struct{}),
		done:        make(chan struct{}),
		open:        make(map[*quic.Conn]struct{}),
		peers:       make(map[trust.GatewayID]*peerConns),
		sharedDials: make(map[trust.GatewayID]*sharedDial),
	}
	copy(t.identity[:], cfg.Identity.Public().(ed25519.PublicKey))
	wrapper, err := selfSignedCertificate(cfg.Identity)
	if err != nil {
		return nil, err
	}
	t.server, t.client = serverTLS(wrapper), clientTLS(wrapper)
	t.filter = newPacketFilter(cfg.Conn, cfg.PerSource, &t.count)
	t.filter.ids = newConnIDs(cfg.Identity)
	t.admit = newAdmission(cfg, &t.count)
	return t, nil
}

// Run accepts connections until ctx ends or the packet connection fails. When
// it returns, all connections are closed and all goroutines have ended. It
// returns nil after ctx ended. It can be called once.
func (t *Transport) Run(ctx context.Context) error {
	listener, err := t.listen()
	if err != nil {
		return err
	}
	close(t.started)
	ctx, cancel := context.WithCancel(ctx)
	t.goTracked(func() { t.endLivelocks(ctx) })
	err = t.acceptLoop(ctx, listener)
	ended := ctx.Err() != nil // The caller has ended Run, so err is no failure.
	cancel()
	t.shutdown(listener)
	if ended {
		return nil
	}
	return fmt.Errorf("accept connections: %w", err)
}

// listen sets up quic-go on the packet connection. A second call fails.
func (t *Transport) listen() (*quic.Listener, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running {
		return nil, errors.New("stream transport: run for the second time")
	}
	t.running = true
	// The key for Retry tokens stays nil. quic-go then draws a random key, so the tokens of an earlier start are invalid.
	// The connection IDs and the key for stateless resets do survive a restart, so that peers learn of lost connections.
	// idleCloser closes the expired connections after a pause of the process, which quic-go mishandles.
	t.quic = &quic.Transport{
		Conn:                             &idleCloser{packetFilter: t.filter, closeAll: t.closeIdle, last: time.Now()},
		ConnectionIDGenerator:            t.filter.ids,
		StatelessResetKey:                resetKey(t.cfg.Identity),
		MaxTokenAge:                      2 * handshakeIdle,
		DisableVersionNegotiationPackets: true,
		VerifySourceAddress:              t.admit.needsRetry,
		ConnContext:                      t.admit.enter,
	}
	listener, err := t.quic.Listen(t.server, quicConfig())
	if err != nil {
		return nil, fmt.Errorf("listen for streams: %w", err)
	}
	return listener, nil
}

// quicConfig is the same for both ends.
func quicConfig() *quic.Config {
	return &quic.Config{
		Versions:                       []quic.Version{quic.Version1},
		HandshakeIdleTimeout:           handshakeIdle,
		MaxIdleTimeout:                 idleTimeout,
		InitialPacketSize:              1200, // with the mesh's header for QUIC packets, a datagram stays within 1,232 bytes
		DisablePathMTUDiscovery:        true,
		MaxIncomingStreams:             maxStreams,
		MaxIncomingUniStreams:          -1,   // none
		RequireStreamCreditRelease:     true, // a stream counts until its handler has returned
		InitialStreamReceiveWindow:     64 << 10,
		MaxStreamReceiveWindow:         1 << 20,
		InitialConnectionReceiveWindow: 128 << 10,
		MaxConnectionReceiveWindow:     4 << 20,
	}
}

func (t *Transport) acceptLoop(ctx context.Context, listener *quic.Listener) error {
	for {
		q, err := listener.Accept(ctx)
		if err != nil {
			return err
		}
		if !t.goTracked(func() { t.serveAccepted(q) }) {
			t.drop(q, codeClosed, "closed")
		}
	}
}

// shutdown closes the connections before the transport of quic-go, so that each peer is told that this gateway stops.
func (t *Transport) shutdown(listener *quic.Listener) {
	t.mu.Lock()
	t.closed = true
	close(t.done)
	open := make([]*quic.Conn, 0, len(t.open))
	for q := range t.open {
		open = append(open, q)
	}
	t.mu.Unlock()
	var closing sync.WaitGroup
	for _, q := range open {
		closing.Go(func() { t.drop(q, codeClosed, stopping) })
	}
	closing.Wait()
	_ = listener.Close()
	_ = t.quic.Close()
	t.wg.Wait()
}

// goTracked runs f in a goroutine that Run waits for. If Run is ending, goTracked reports false and does not run f.
func (t *Transport) goTracked(f func()) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	t.wg.Go(f)
	return true
}

// track remembers a connection, so that shutdown can close it. It reports false if Run is ending.
func (t *Transport) track(q *quic.Conn) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	t.open[q] = struct{}{}
	return true
}

// drop closes a connection and forgets it.
func (t *Transport) drop(q *quic.Conn, code quic.ApplicationErrorCode, reason string) {
	t.filter.muted.remove(addrPort(q.RemoteAddr()))
	_ = q.CloseWithError(code, reason) // never fails
	t.mu.Lock()
	delete(t.open, q)
	t.mu.Unlock()
}

// limit returns the limits of a stream type.
func (t *Transport) limit(typ byte) Limit {
	l, ok := defaultLimits[typ]
	if !ok {
		l = fallbackLimit
	}
	override := t.cfg.Limits[typ]
	if override.Lifetime > 0 {
		l.Lifetime = override.Lifetime
	}
	if override.Bytes > 0 {
		l.Bytes = override.Bytes
	}
	return l
}

// Counters returns the event counters by name; see eventNames. All names are always present.
func (t *Transport) Counters() map[string]uint64 { return t.count.snapshot() }
