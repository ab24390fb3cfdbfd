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
type client struct {
	server   *Server
	endpoint *Endpoint
	link     *link
	channel  *tlsChannel
	session  sessionID // chosen by the client
	peerID   uint32
	id       uint64

	// The goroutine of the first key writes these fields before it notifies pulled.
	pullsAtOnce     bool
	protocolOptions []string
	isOpenVPN3      bool
	mss             int // of inner IPv4 packets; 0 means any

	pulled  chan struct{} // capacity 1: the client waits for its options
	updated chan struct{} // capacity 1: the settings have changed
	rekeyed chan struct{} // capacity 1: a renegotiation has succeeded

	outer      atomic.Pointer[path]
	identity   atomic.Pointer[identity]
	assignment atomic.Pointer[assignment]
	pushed     atomic.Pointer[[]string]
	forwards   atomic.Bool // the assignment is in effect
	admitted   atomic.Bool // ServerConfig.Admit has returned
	connected  atomic.Bool // the client has acknowledged its options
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

func newClient(s *Server, from path, v *validatedSession) *client {
	c := &client{server: s, session: v.packet.sid, pulled: make(chan struct{}, 1), updated: make(chan struct{}, 1)}
	c.rekeyed = make(chan struct{}, 1)
	c.outer.Store(&from)
	cfg := s.connection
	cfg.TLS = v.tls
	cfg.Device = clientDevice{s.cfg.Device, c}
	status := Status{Mode: TLSServer.option(), Transport: cfg.Transport.String(), Peer: from.addr}
	c.endpoint = &Endpoint{cfg: cfg, log: cfg.Logger, status: status}
	c.link = c.endpoint.linkOver(clientTransport{s.tr, c})
	c.channel = newTLSChannel(c.link, c, nil, s.admission.wrapTime)
	c.channel.wrapID = 1 // that of the reset
	now := time.Now()
	c.channel.admitCookie(from, &v.packet, now).negotiating.rel.acked(0, now)
	c.link.ch = c.channel
	c.endpoint.link.Store(c.link)
	return c
}

func (c *client) path() path { return *c.outer.Load() }

func (c *client) run() {
	ctx, cancel := context.WithCancel(context.Background())
	var helpers sync.WaitGroup
	helpers.Go(func() { c.link.timers(ctx) }) // ends with ctx
	err := c.serve(ctx, &helpers)
	c.server.clients.unassign(c)
	if text := exitText(err); text != "" {
		if k := c.currentKey(); k != nil {
			_ = k.sendText(text, firstRetry+leaveTime/4) // one retransmission; otherwise the client times out
		}
	}
	cancel()
	c.channel.stop()
	helpers.Wait()
	c.link.tr.close()
	c.server.clients.remove(c)
	if c.connected.Load() {
		c.report(ClientDisconnected, err)
	} else {
		c.server.attempts.fail(c.path().addr, err)
		c.report(ClientRefused, err)
	}
}

// exitText returns the control text that tells a client why its connection ends, or "".
func exitText(err error) string {
	switch {
	case errors.Is(err, errSuperseded): // two hosts with one certificate would replace each other without a pause
		return ""
	case errors.Is(err, errSilent), errors.Is(err, errPeerExit), errors.Is(err, errHangup):
		return ""
	case errors.Is(err, errDisabled):
		return "AUTH_FAILED"
	case errors.Is(err, errNewSettings):
		return "RESTART"
	}
	return "RESTART,[N]" // with the next remote of the client's configuration
}

// serve returns why the connection ends.
func (c *client) serve(ctx context.Context, helpers *sync.WaitGroup) error {
	select {
	case err := <-c.link.ended:
		return err
	case <-time.After(c.channel.t.HandshakeTimeout + time.Second): // an unfinished handshake has failed by then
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
	c.server.tr.adopt(c.path())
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
		return c.followReplacement()
	}
	return c.followSettings(settings)
}

// admit lets the packets of an assigned client pass.
func (c *client) admit(ctx context.Context) error {
	if admit := c.server.cfg.Admit; admit != nil {
		ctx, cancel := context.WithTimeout(ctx, c.channel.t.HandshakeTimeout)
		defer cancel()
		if err := admit(ctx); err != nil {
			return err
		}
	}
	c.admitted.Store(true)
	return nil
}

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

// followSettings returns why the connection ends. first are the settings with which the client has connected.
func (c *client) followSettings(first *Settings) error {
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
		if !slices.Equal(a.config.Fixed(), next.config.Fixed()) || !slices.Equal(a.config.PushRemove, next.config.PushRemove) ||
			!slices.Equal(a.configuredOptions(first), next.configuredOptions(settings)) {
			return errNewSettings
		}
	}
}

// followReplacement is followSettings for a client that keeps its settings until it reconnects.
func (c *client) followReplacement() error {
	for {
		var config ClientConfig
		select {
		case err := <-c.link.ended:
			return err
		case <-c.updated:
		case <-c.rekeyed:
			config, _ = c.config(nil) // an error is about settings that the client does not get now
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

func (c *client) tlsSettings(settings *Settings) *TLS {
	t := *c.channel.t
	t.CRLs = settings.CRLs
	return &t
}

func (c *client) missingRoutes(routes []netip.Prefix, pushed []string) []string {
	// OpenVPN 3 skips a route whose gateway is an address (route_target in tunprop.hpp). The other clients of a server that
	// is no Replacement keep their text, because a client without root exits when the text changes.
	namesGateway6 := c.server.cfg.Replacement == nil && !c.isOpenVPN3
	return c.assignment.Load().missingRoutes(routes, pushed, c.server.cfg.Pool, c.path().local, namesGateway6)
}

// push sends the options, each text after the client has acknowledged all before.
func (c *client) push(options []string) {
	k := c.currentKey()
	if k == nil {
		return // the connection has ended
	}
	timeout := c.channel.t.HandshakeTimeout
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

// handshake implements negotiator.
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
	if !c.identity.CompareAndSwap(nil, &identity{name, chain}) && !c.identity.Load().chain[0].Equal(chain[0]) {
		return nil, &certificateError{errors.New("it has changed within the session")}
	}
	return conn, nil
}

// verify checks the chain of a handshake.
func (c *client) verify(chain []*x509.Certificate) error {
	settings := c.server.settings.Load()
	err := verifyPeer(c.tlsSettings(settings), chain, c.endpoint.cfg.Now())
	r := c.server.cfg.Replacement
	if err != nil && !errors.Is(err, ErrRevoked) || r == nil || r.Verify == nil {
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

// clientName returns the name of a common name's file in OpenVPN's client-config-dir (platform_gen_path). With keepSlash
// it returns the name that OpenVPN shows (string_mod_remap_name).
func clientName(commonName string, keepSlash bool) string {
	return strings.Map(func(r rune) rune {
		if r == '/' && !keepSlash || unicode.IsControl(r) {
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
	case c.connected.Load():
		c.server.attempts.succeed()
		notify(c.rekeyed)
	case c.pullsAtOnce:
		notify(c.pulled)
	}
}

// pushRequested implements negotiator.
func (c *client) pushRequested() { notify(c.pulled) }
