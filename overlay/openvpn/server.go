package openvpn

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Server is an OpenVPN server for clients that have certificates and pull their settings. All clients share one port and
// one Device, and each client may send only from its own addresses and prefixes. All methods are safe for concurrent use.
//
// The server keeps no session for a new client until the client has returned a cookie. Each client then has its own
// goroutine, which waits for the TLS handshake, assigns the addresses and has the options pushed; see type client.
type Server struct {
	cfg        ServerConfig
	connection Config // the template for the Endpoint of each client
	transport  transport
	admission  *admission        // validates the addresses of new clients with cookies
	handshakes *handshakeLimiter // limits the CPU time of TLS handshakes
	attempts   handshakeLog      // the source of ServerStatus.Unfinished
	clients    *clientTable
	settings   atomic.Pointer[Settings]
	count      counters // counts the packets that belong to no client

	updateMu sync.Mutex              // serialises apply
	stop     context.CancelCauseFunc // makes run shut the server down
	running  sync.WaitGroup          // one for each client
	done     chan struct{}           // closed when run has returned
	cause    error                   // why the server has ended; valid when done is closed
	closeErr error                   // valid when done is closed
}

// ServerStatus is a snapshot of a Server.
type ServerStatus struct {
	// Local is the outer address.
	Local netip.AddrPort
	// Clients are the connected clients, which have acknowledged their pushed options. They are sorted by name and address.
	Clients []ClientStatus
	// Connecting are the clients that have their addresses, but have not acknowledged their options yet.
	Connecting []ClientStatus
	// Handshakes is the number of connections that are not authenticated yet.
	Handshakes int
	// Unfinished counts the handshakes since the last successful handshake. It reveals clients that keep failing to connect.
	Unfinished Unfinished
	// Counters are the totals since Listen.
	Counters Counters
}

// ClientStatus is a snapshot of the connection to one client.
type ClientStatus struct {
	Status
	// Name is the key of Settings.Clients or the argument of Replacement.Client, and Serial is the serial number of the
	// certificate in hexadecimal. Both are empty unless the certificate was verified.
	Name, Serial string
	// ID counts the connections since Listen, from 0.
	ID uint64
	// Address and Address6 are the inner addresses, and Prefixes are the networks behind the client (ClientConfig.Prefixes).
	Address, Address6 netip.Addr
	Prefixes          []netip.Prefix
	// Routes are the addresses and prefixes that lead to the client. With a Replacement, a later client can take some over.
	Routes []netip.Prefix
}

// EventKind says what has happened to a client.
type EventKind string

// The kinds of events. A connection has ClientRefused, or ClientConnected and later ClientDisconnected.
const (
	ClientConnected    EventKind = "connected"
	ClientDisconnected EventKind = "disconnected"
	ClientRefused      EventKind = "refused" // unauthenticated hosts can cause many of these events
)

// Event is a change of a client's connection.
type Event struct {
	Kind   EventKind
	Client ClientStatus
	Err    error // the cause; nil with ClientConnected
}

// Listen starts a server. ctx bounds Listen only. On success the server owns the Device and closes it.
// Listen returns the errors of ServerConfig.Validate and of the socket.
func Listen(ctx context.Context, cfg ServerConfig) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("openvpn server configuration: %w", err)
	}
	cfg = cfg.withDefaults()
	connection := cfg.connection()
	tr, err := openServerTransport(ctx, &connection)
	if err != nil {
		return nil, err
	}
	run, stop := context.WithCancelCause(context.Background())
	s := &Server{
		cfg: cfg, connection: connection, transport: tr, stop: stop, done: make(chan struct{}),
		admission: newAdmission(&connection, cfg.CryptV2Key), handshakes: newHandshakeLimiter(), clients: newClientTable(&cfg),
	}
	s.apply(cfg.Settings)
	go s.run(run) // ends after stop
	return s, nil
}

// run reads the transport and the Device until ctx ends. It then ends all clients, and closes the transport and the Device.
func (s *Server) run(ctx context.Context) {
	defer close(s.done)
	var wg sync.WaitGroup
	wg.Go(func() { s.stop(s.transport.serve(ctx, s.newReceiver)) }) // ends with the transport
	wg.Go(func() { s.stop(s.readDevice()) })                        // ends with the device
	<-ctx.Done()
	s.cause = context.Cause(ctx)
	for _, c := range s.clients.close() {
		c.link.end(errServerStops)
	}
	// Each client is sent the control text RESTART. The transport stays open meanwhile, to receive the acknowledgements.
	s.running.Wait()
	s.transport.close()
	s.closeErr = s.cfg.Device.Close()
	wg.Wait()
}

// Close tells the clients to reconnect, closes the Device and waits for every goroutine. It is idempotent, and returns the
// error of the Device's Close.
func (s *Server) Close() error {
	s.stop(ErrClosed)
	<-s.done
	return s.closeErr
}

// Wait blocks until the server has ended and returns why: ErrClosed after Close, or the error of the Device.
func (s *Server) Wait() error {
	<-s.done
	return s.cause
}

// Update replaces the settings, unless Settings.Validate returns an error. The server then disconnects revoked and disabled
// clients. A client whose addresses, prefixes or options have changed must reconnect. A change of Routes alone affects
// only later connections: see RefreshRoutes.
func (s *Server) Update(settings Settings) error {
	if err := settings.Validate(s.cfg.Pool); err != nil {
		return err
	}
	s.apply(settings)
	return nil
}

// apply stores validated settings, and makes each client check itself against them.
func (s *Server) apply(settings Settings) {
	s.updateMu.Lock()
	defer s.updateMu.Unlock()
	// A Replacement ignores Settings.Clients, and like OpenVPN does not keep fixed addresses out of the pool.
	if s.cfg.Replacement == nil {
		s.clients.reserve(settings.Clients)
	}
	s.settings.Store(&settings)
	for _, c := range s.clients.all() {
		notify(c.updated)
	}
}

// RefreshRoutes makes the clients reconnect that lack one of Settings.Routes, and returns their number. A client accepts
// routes only when it connects.
func (s *Server) RefreshRoutes() (restarted int) {
	for _, c := range s.clients.all() {
		if s.lacksRoute(c) {
			c.link.end(errNewSettings)
			restarted++
		}
	}
	return restarted
}

// RoutersLackingRoutes returns the ClientStatus.ID of each client that has prefixes behind it, and lacks one of Settings.Routes.
func (s *Server) RoutersLackingRoutes() (ids []uint64) {
	for _, c := range s.clients.all() {
		if a := c.assignment.Load(); a != nil && len(a.config.Prefixes) > 0 && s.lacksRoute(c) {
			ids = append(ids, c.id)
		}
	}
	return ids
}

func (s *Server) lacksRoute(c *client) bool {
	pushed := c.pushed.Load()
	return pushed != nil && len(c.missingRoutes(s.settings.Load().Routes, *pushed)) > 0
}

// Leases returns the dynamic addresses of present and past clients, ascending.
func (s *Server) Leases() []Lease { return s.clients.listLeases() }

// Status returns a snapshot, which the caller owns.
func (s *Server) Status() ServerStatus {
	status := s.clients.status()
	status.Local = s.transport.local()
	status.Unfinished = s.attempts.snapshot()
	status.Counters.add(s.count.snapshot())
	slices.SortFunc(status.Clients, func(a, b ClientStatus) int { return cmp.Or(cmp.Compare(a.Name, b.Name), a.Address.Compare(b.Address)) })
	return status
}

// accept handles a control packet of an unknown session. It answers a reset with a cookie, and then returns no client.
// It returns a new client if the packet has a valid cookie.
func (s *Server) accept(from path, p []byte) (*client, error) {
	// A server that stops hands out no cookie. The next server process would refuse that cookie, and the client would
	// wait for its handshake timeout.
	if s.clients.isClosed() {
		return nil, ReasonLimit
	}
	if r := s.cfg.Replacement; r != nil && r.IPv4Only && !from.addr.Addr().Unmap().Is4() {
		return nil, ReasonAddress
	}
	reply, validated, err := s.admission.check(from, p, time.Now())
	// A reset that cannot be read suggests a client with the wrong tls-auth or tls-crypt key, which the status reports.
	isReset := p[0]>>3 == opResetClient || p[0]>>3 == opResetWKc
	if isReset && err != nil && slices.Contains([]Reason{ReasonAuth, ReasonShort, ReasonMalformed}, reasonOf(err)) {
		s.attempts.failUnreadable(from.addr, sessionID(p[1:controlHeader]))
	}
	if reply != nil {
		_, err = s.transport.send(from, [][]byte{reply}, false)
	}
	if validated == nil {
		return nil, err
	}
	c := newClient(s, from, validated)
	if !s.clients.add(c, &s.running) {
		c.channel.stop()
		return nil, ReasonLimit
	}
	return c, nil
}

// notify wakes the reader of a channel with capacity 1.
func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
