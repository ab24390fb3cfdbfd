package openvpn

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
)

// negotiator is the part of TLS mode that differs between a point-to-point tunnel and a client of a Server.
type negotiator interface {
	// handshake runs the TLS handshake of one key, and verifies the peer.
	handshake(ctx context.Context, stream net.Conn) (*tls.Conn, error)
	// agree chooses the cipher and the formats from the first key message of a session. Its second result is the peer ID.
	agree(ours peerInfo, state *tls.ConnectionState, theirs *keyMessage) (agreement, uint32, error)
	// negotiated gets the result of each key negotiation. It must not block or call the channel.
	negotiated(err error)
	// pushRequested is called for each PUSH_REQUEST. The result is the answer, or empty if the negotiator sends that itself.
	pushRequested() string
}

// statedRefusal is an error of negotiator.agree, with a control text that tells the peer why it is refused.
type statedRefusal struct {
	text string
	err  error
}

func (e *statedRefusal) Error() string { return e.err.Error() }
func (e *statedRefusal) Unwrap() error { return e.err }

// pointToPoint is the negotiator of an Endpoint.
type pointToPoint struct {
	link *link
	// cipher is the negotiated cipher of the last session, or empty if the peer does not negotiate. It is never nil.
	cipher *atomic.Pointer[Cipher]
}

// newPointToPoint returns the TLS channel for a link of an Endpoint.
func newPointToPoint(l *link) (*tlsChannel, error) {
	wrapTime, err := l.endpoint.clock.next()
	if err != nil {
		return nil, err
	}
	p := pointToPoint{l, new(atomic.Pointer[Cipher])}
	p.cipher.Store(new(Cipher))
	return newTLSChannel(l, p, newCookieCheck(), wrapTime), nil
}

func (p pointToPoint) handshake(ctx context.Context, stream net.Conn) (*tls.Conn, error) {
	cfg := &p.link.endpoint.cfg
	config, err := cmp.Or(cfg.InPlace, new(InPlace)).tlsConfig(cfg)
	if err != nil {
		return nil, err
	}
	open := tls.Client
	if cfg.TLS.Role == TLSServer {
		open = tls.Server
	}
	conn := open(stream, config)
	return conn, conn.HandshakeContext(ctx)
}

// agree implements negotiator. No server assigns a peer ID, so both peers derive the ID from the TLS exporter, or use a
// constant. Without P_DATA_V2 the ID is 0.
func (p pointToPoint) agree(ours peerInfo, state *tls.ConnectionState, theirs *keyMessage) (agreement, uint32, error) {
	cfg := &p.link.endpoint.cfg
	info := parsePeerInfo(theirs.peerInfo)
	// The peer is configured as the client of a server, and would wait for options that only an InPlace pushes.
	if info.proto&protoPull != 0 && cfg.InPlace == nil {
		return agreement{}, 0, errPeerPulls
	}
	a, err := agree(cfg.TLS.Role, ours, info, cfg.TLS.Fallback)
	if err == nil {
		err = theirs.checkOptions(info, a.cipher, cfg.Digest)
	}
	if err != nil {
		return a, 0, err
	}
	p.link.setMSS(a)
	var negotiated Cipher
	if len(info.ciphers) > 0 {
		negotiated = a.cipher.name
	}
	p.cipher.Store(&negotiated)
	if !a.dataV2 {
		return a, 0, nil
	}
	if !a.exporter {
		return a, prfPeerID, nil
	}
	id, err := state.ExportKeyingMaterial(labelPeerID, nil, 3)
	if err != nil {
		return a, 0, err
	}
	return a, peerIDOf(id), nil
}

func (pointToPoint) negotiated(error) {}

// pushRequested ends the link of an Endpoint that pushes no options. agree refuses most peers that pull, but a peer
// before OpenVPN 2.5 does not announce protoPull.
func (p pointToPoint) pushRequested() string {
	if inPlace := p.link.endpoint.cfg.InPlace; inPlace != nil {
		return inPlace.reply(*p.cipher.Load())
	}
	p.link.end(errPeerPulls)
	return ""
}

// peerIDOf decodes a peer ID of 24 bits.
func peerIDOf(b []byte) uint32 { return uint32(b[0])<<16 | uint32(b[1])<<8 | uint32(b[2]) }

// option returns the value of an item of the options string, or "".
func (m *keyMessage) option(name string) string {
	for item := range strings.SplitSeq(m.options, ",") {
		if value, found := strings.CutPrefix(item, name+" "); found {
			return value
		}
	}
	return ""
}

// checkOptions returns an error if the options string of the peer shows that no packet would pass.
func (m *keyMessage) checkOptions(info peerInfo, cipher cipherSpec, digest Digest) error {
	if m.option("dev-type") == "tap" {
		return errPeerTAP
	}
	// The cipher in the options string counts only if the peer does not negotiate. The digest counts only without AEAD.
	negotiatesCipher := len(info.ciphers) > 0
	if theirs, err := ParseCipher(m.option("cipher")); err == nil && !negotiatesCipher && theirs != cipher.name {
		return fmt.Errorf("%w: the peer has %s, and this end has %s", ReasonCipher, theirs, cipher.name)
	}
	if theirs, err := ParseDigest(m.option("auth")); err == nil && !cipher.aead && theirs != digest {
		return fmt.Errorf("%w: the peer has auth %s, and this end has %s", ReasonCipher, theirs, digest)
	}
	return nil
}
