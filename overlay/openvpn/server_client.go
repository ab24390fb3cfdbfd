package openvpn

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"
)

// client is one session of a Server. The session runs on the link and the TLS channel of an Endpoint that is not started,
// because the server reads the socket and the device.
//
//	cookie ─▶ TLS handshake ─▶ pull ─▶ assigned ─▶ admitted ─▶ options acknowledged: connected ─▶ ended
//
// After the handshake, the client asks for its options (pull). The server gives the client its inner addresses
// (assigned), and waits for ServerConfig.Admit (admitted). From then on packets pass, and the server pushes the options.
//
// The goroutine of run takes the client through these stages. The TLS channel reports to that goroutine through the
// methods of negotiator, which client implements. Any goroutine ends the connection with link.end.
type client struct {
	server   *Server
	endpoint *Endpoint
	link     *link
	channel  *tlsChannel
	session  sessionID // chosen by the client
	peerID   uint32    // identifies the client in P_DATA_V2 packets
	id       uint64    // ClientStatus.ID

	// The goroutine of the first key writes these fields before it notifies pulled.
	pullsAtOnce     bool     // the client accepts its options without sending a PUSH_REQUEST
	protocolOptions []string // the pushed options that announce the cipher and the formats
	isOpenVPN3      bool
	mss             int // the MSS limit for inner IPv4 packets; 0 means no limit

	pulled  chan struct{} // capacity 1: the client waits for its options
	updated chan struct{} // capacity 1: the settings have changed
	rekeyed chan struct{} // capacity 1: a renegotiation has succeeded

	outer      atomic.Pointer[path]       // the client's current outer address
	identity   atomic.Pointer[identity]   // nil until the first TLS handshake has succeeded
	assignment atomic.Pointer[assignment] // nil until the client has its addresses
	pushed     atomic.Pointer[[]string]   // the options for the client; nil until they are chosen
	forwards   atomic.Bool                // the assignment is in effect
	admitted   atomic.Bool                // ServerConfig.Admit has returned
	connected  atomic.Bool                // the client has acknowledged its options
}

// identity is a verified certificate.
type identity struct {
	name  string
	chain []*x509.Certificate
}

// Why a server refuses or ends a connection.
var (
	errServerStops    = errors.New("the server stops")
	errNewSettings    = errors.New("the client must reconnect to get new settings")
	errDisabled       = errors.New("the client is disabled")
	errTooManyClients = errors.New("the limit of clients is reached")
	errPoolExhausted  = errors.New("the pool has no free address")
	errNoPull         = errors.New(`the client has not pulled its options; it needs "client" or "pull"`)
)

// newClient builds the client of a session that has returned its cookie. The session begins in the state after both resets.
func newClient(s *Server, from path, v *validatedSession) *client {
	c := &client{server: s, session: v.packet.sid, pulled: make(chan struct{}, 1), updated: make(chan struct{}, 1)}
	c.rekeyed = make(chan struct{}, 1)
	c.outer.Store(&from)
	cfg := s.connection
	cfg.TLS = v.tls
	cfg.Device = clientDevice{s.cfg.Device, c}
	status := Status{Mode: TLSServer.option(), Transport: cfg.Transport.String(), Peer: from.addr}
	c.endpoint = &Endpoint{cfg: cfg, log: cfg.Logger, status: status}
	c.link = c.endpoint.linkOver(clientTransport{s.transport, c})
	// The channel gets no cookieCheck, so that the client cannot start a second session in it.
	c.channel = newTLSChannel(c.link, c, nil, s.admission.wrapTime)
	c.channel.wrapID = 1 // admission.check has sent the server's reset with this packet ID
	now := time.Now()
	session := c.channel.admitCookie(from, &v.packet, now)
	session.negotiating.reliable.acked(0, now) // the client has acknowledged that reset
	c.link.channel = c.channel
	c.endpoint.link.Store(c.link)
	return c
}

func (c *client) path() path { return *c.outer.Load() }

// run serves the client until its connection ends. It then tells the client why, releases the client's resources, and
// reports the event.
func (c *client) run() {
	ctx, cancel := context.WithCancel(context.Background())
	var helpers sync.WaitGroup
	helpers.Go(func() { c.link.runTimers(ctx) }) // ends with ctx
	err := c.serve(ctx, &helpers)
	c.server.clients.unassign(c)
	if text := exitText(err); text != "" {
		if k := c.currentKey(); k != nil {
			_ = k.sendText(text, firstRetry+exitTimeout/4) // one retransmission; otherwise the client times out
		}
	}
	cancel()
	c.channel.stop()
	helpers.Wait()
	c.link.transport.close()
	c.server.clients.remove(c)
	if c.connected.Load() {
		c.report(ClientDisconnected, err)
	} else {
		c.server.attempts.fail(c.path().addr, err)
		c.report(ClientRefused, err)
	}
}

// exitText returns the control text that tells a client why its connection ends, or "" to send none.
// AUTH_FAILED refuses the client, and RESTART makes the client reconnect.
func exitText(err error) string {
	switch {
	case errors.Is(err, errSuperseded): // after RESTART, two hosts with one certificate would replace each other without a pause
		return ""
	case errors.Is(err, errSilent), errors.Is(err, errPeerExit), errors.Is(err, errHangup): // the client is gone
		return ""
	case errors.Is(err, errDisabled):
		return "AUTH_FAILED"
	case errors.Is(err, errNewSettings):
		return "RESTART"
	}
	return "RESTART,[N]" // [N] makes the client try the next remote of its configuration
}

// serve waits until the client pulls its options, authorises the client, assigns its addresses, and starts the push in
// helpers. It then watches the settings, and returns why the connection ends.
func (c *client) serve(ctx context.Context, helpers *sync.WaitGroup) error {
	select {
	case err := <-c.link.ended:
		return err
	case <-time.After(c.channel.cfg.HandshakeTimeout + time.Second): // an unfinished handshake has failed by then
		return errNoPull
	case <-c.pulled:
	}
	settings := c.server.settings.Load()
	config, err := c.config(settings)
	if err != nil {
		return err
	}
	if err := c.authorize(settings, config); err != nil {
		return err
	}
	if err := c.server.clients.assign(c, config); err != nil {
		return err
	}
	c.server.transport.adopt(c.path()) // a TCP connection loses its handshake timeout
	options := c.options(settings)
	c.pushed.Store(&options)
	helpers.Go(func() { // ends with ctx and the channel
		if err := c.admit(ctx); err != nil {
			c.link.end(err)
			return
		}
		c.push(options)
	})
	if c.server.cfg.Replacement != nil {
		return c.watchReplacement()
	}
	return c.watchSettings(settings)
}

// admit calls ServerConfig.Admit, and then lets the packets of an assigned client pass.
func (c *client) admit(ctx context.Context) error {
	if admit := c.server.cfg.Admit; admit != nil {
		ctx, cancel := context.WithTimeout(ctx, c.channel.cfg.HandshakeTimeout)
		defer cancel()
		if err := admit(ctx); err != nil {
			return err
		}
	}
	c.admitted.Store(true)
	return nil
}

// config returns the settings for the client's name. With a Replacement, settings is not used and may be nil.
func (c *client) config(settings *Settings) (ClientConfig, error) {
	name := c.identity.Load().name
	if r := c.server.cfg.Replacement; r != nil {
		return r.Client(name)
	}
	return settings.client(name), nil
}

// options returns all that the server pushes to an assigned client.
func (c *client) options(settings *Settings) []string {
	a := c.assignment.Load()
	cfg := &c.server.cfg
	if cfg.Replacement != nil {
		return slices.Concat(a.config.Push, c.missingRoutes(settings.Routes, a.config.Push), a.addressOptions(cfg.Pool), c.protocolOptions)
	}
	configured := a.configuredOptions(settings)
	return slices.Concat(configured, c.missingRoutes(settings.Routes, configured), a.interfaceOptions(cfg), c.protocolOptions)
}

// watchSettings checks the client after each Server.Update, and returns why the connection ends. The client must reconnect
// if its addresses or options change. first are the settings with which the client has connected.
func (c *client) watchSettings(first *Settings) error {
	a := c.assignment.Load()
	for {
		select {
		case err := <-c.link.ended:
			return err
		case <-c.updated:
		}
		settings := c.server.settings.Load()
		next := assignment{config: settings.client(c.identity.Load().name)}
		if err := c.authorize(settings, next.config); err != nil {
			return err
		}
		unchanged := slices.Equal(a.config.Fixed(), next.config.Fixed()) &&
			slices.Equal(a.config.PushRemove, next.config.PushRemove) &&
			slices.Equal(a.configuredOptions(first), next.configuredOptions(settings))
		if !unchanged {
			return errNewSettings
		}
	}
}

// watchReplacement is watchSettings for a Replacement, whose clients keep their settings until they reconnect.
// It checks the certificate after each update and each renegotiation, and ClientConfig.Disabled after each renegotiation.
func (c *client) watchReplacement() error {
	for {
		var config ClientConfig // stays zero after an update, so that authorize checks only the certificate
		select {
		case err := <-c.link.ended:
			return err
		case <-c.updated:
		case <-c.rekeyed:
			// Only Disabled matters here. An error concerns the other settings, which a connected client does not get again.
			config, _ = c.config(nil)
		}
		if err := c.authorize(c.server.settings.Load(), config); err != nil {
			return err
		}
	}
}

// authorize checks a client with a verified certificate against the current settings.
func (c *client) authorize(settings *Settings, config ClientConfig) error {
	if config.Disabled {
		return errDisabled
	}
	if err := verifyPeer(c.tlsSettings(settings), c.identity.Load().chain, c.endpoint.cfg.Now()); err != nil {
		return &certificateError{err}
	}
	return nil
}

// tlsSettings returns a copy of the client's TLS configuration with the CRLs of settings.
func (c *client) tlsSettings(settings *Settings) *TLS {
	t := *c.channel.cfg
	t.CRLs = settings.CRLs
	return &t
}

// missingRoutes returns the route options that the client needs in addition to the options in pushed.
func (c *client) missingRoutes(routes []netip.Prefix, pushed []string) []string {
	// An IPv6 route can name the server as its gateway. OpenVPN 3 skips such a route (route_target in tunprop.hpp), so its
	// clients get no gateway, and neither do the clients of a Replacement. All other clients must keep getting the gateway,
	// because a client that runs without root exits when its options change.
	namesGateway6 := c.server.cfg.Replacement == nil && !c.isOpenVPN3
	return c.assignment.Load().missingRoutes(routes, pushed, c.server.cfg.Pool, c.path().local, namesGateway6)
}

// push sends the options, and then reports the client as connected. Each control text waits until the client has
// acknowledged all earlier data. An error ends the connection.
func (c *client) push(options []string) {
	k := c.currentKey()
	if k == nil {
		return // the connection has ended
	}
	timeout := c.channel.cfg.HandshakeTimeout
	err := k.awaitAcks(timeout)
	limit := pushLimit
	if c.server.cfg.Replacement != nil {
		limit = pushBundle
	}
	for _, text := range pushReplies(options, limit) {
		if err == nil {
			err = k.sendText(text, timeout)
		}
	}
	if err != nil {
		c.link.end(err)
		return
	}
	c.connected.Store(true)
	c.server.attempts.succeed()
	c.report(ClientConnected, nil)
}

// currentKey returns the primary key of the active session, or nil if there is no active session.
func (c *client) currentKey() *key {
	c.channel.mu.Lock()
	defer c.channel.mu.Unlock()
	if c.channel.active == nil {
		return nil
	}
	return c.channel.active.primary
}

func (c *client) report(kind EventKind, err error) {
	if events := c.server.cfg.Events; events != nil {
		events(Event{kind, c.status(), err})
	}
}

func (c *client) status() ClientStatus {
	s := ClientStatus{Status: c.endpoint.Status(), ID: c.id}
	if id := c.identity.Load(); id != nil {
		s.Name = id.name
		s.Serial = fmt.Sprintf("%X", id.chain[0].SerialNumber)
	}
	if a := c.assignment.Load(); a != nil {
		s.Address = a.address
		s.Address6 = a.address6
		s.Prefixes = slices.Clone(a.config.Prefixes)
	}
	return s
}

// handshake implements negotiator. The first handshake sets the client's identity, and a renegotiation must present the
// same certificate.
func (c *client) handshake(ctx context.Context, stream net.Conn) (*tls.Conn, error) {
	stream, done := c.server.handshakes.limit(ctx, stream)
	defer done()
	config := tlsConfig(c.tlsSettings(c.server.settings.Load()), c.endpoint.cfg.Now)
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if err := c.verify(state.PeerCertificates); err != nil {
			return &certificateError{err}
		}
		return nil
	}
	if r := c.server.cfg.Replacement; r != nil {
		r.TLS.restrict(config)
	}
	conn := tls.Server(stream, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	chain := conn.ConnectionState().PeerCertificates
	name := clientName(chain[0].Subject.CommonName, c.server.cfg.Replacement != nil)
	if name == "" {
		return nil, &certificateError{errors.New("it has no common name")}
	}
	isFirst := c.identity.CompareAndSwap(nil, &identity{name, chain})
	if !isFirst && !c.identity.Load().chain[0].Equal(chain[0]) {
		return nil, &certificateError{errors.New("it has changed within the session")}
	}
	return conn, nil
}

// verify checks the chain of a handshake. Replacement.Verify also sees a revoked certificate, because it may load a newer
// CRL through Server.Update. The chain is then checked again.
func (c *client) verify(chain []*x509.Certificate) error {
	settings := c.server.settings.Load()
	err := verifyPeer(c.tlsSettings(settings), chain, c.endpoint.cfg.Now())
	r := c.server.cfg.Replacement
	invalid := err != nil && !errors.Is(err, ErrRevoked)
	if invalid || r == nil || r.Verify == nil {
		return err
	}
	if err := r.Verify(chain); err != nil {
		return err
	}
	if updated := c.server.settings.Load(); updated != settings { // Verify has found another CRL
		return verifyPeer(c.tlsSettings(updated), chain, c.endpoint.cfg.Now())
	}
	return err
}

// clientName returns the name under which the server knows a certificate's common name. "_" replaces control characters
// and "/", as in the file names of OpenVPN's client-config-dir (platform_gen_path). With keepSlash, "/" stays, as in
// the name that OpenVPN shows (string_mod_remap_name).
func clientName(commonName string, keepSlash bool) string {
	return strings.Map(func(r rune) rune {
		replacesSlash := r == '/' && !keepSlash
		if replacesSlash || unicode.IsControl(r) {
			return '_'
		}
		return r
	}, commonName)
}

// agree implements negotiator.
func (c *client) agree(_ peerInfo, _ *tls.ConnectionState, theirs *keyMessage) (agreement, uint32, error) {
	r := c.server.cfg.Replacement
	a, options, err := agreeWithClient(&c.endpoint.cfg, r, theirs, c.peerID)
	if r != nil && errors.Is(err, ReasonCipher) { // the text of multi_client_set_protocol_options in multi.c
		err = &statedRefusal{"AUTH_FAILED,Data channel cipher negotiation failed (no shared cipher)", err}
	}
	c.protocolOptions = options
	c.isOpenVPN3 = theirs.announces("IV_VER=3.")
	if r != nil {
		c.mss = r.MSSFix.mss(&c.endpoint.cfg, a, r.IPv4Only)
	}
	c.pullsAtOnce = parsePeerInfo(theirs.peerInfo).proto&protoPull != 0
	return a, c.peerID, err
}

// negotiated implements negotiator. A failed renegotiation ends the session too, because the certificate may have expired.
func (c *client) negotiated(err error) {
	switch {
	case err != nil:
		c.link.end(err)
	case c.connected.Load(): // a renegotiation has succeeded
		c.server.attempts.succeed()
		notify(c.rekeyed)
	case c.pullsAtOnce: // the first key is ready; any other client is served after its PUSH_REQUEST
		notify(c.pulled)
	}
}

// pushRequested implements negotiator.
func (c *client) pushRequested() string {
	notify(c.pulled)
	return ""
}

// pushBundle is the size at which OpenVPN starts another PUSH_REPLY text (safe_cap in send_push_reply). A Replacement
// must use the same size, because a client reopens its interface if the texts are split elsewhere.
const pushBundle = 1024 - 84
