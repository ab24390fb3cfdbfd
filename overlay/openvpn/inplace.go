package openvpn

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"strings"
	"time"
)

// InPlace makes an Endpoint behave like the OpenVPN process whose place it takes, so that the other end of the tunnel
// needs no change. Its functions must be safe for concurrent use, and may be nil.
type InPlace struct {
	// AnyPort lets the kernel choose the local port (--nobind).
	AnyPort bool
	// MSSFix clamps the TCP segments in both directions. It counts an outer IPv4 header with OverIPv4, and else one of IPv6.
	MSSFix   MSSFix
	OverIPv4 bool

	// TLS restricts the cipher suites and the groups.
	TLS TLSLimits
	// CRLs returns the revocation lists for one handshake. They replace those of Config.TLS. An error refuses the peer.
	CRLs func() ([]*x509.RevocationList, error)
	// Verify can refuse a certificate that has passed the other checks.
	Verify func(chain []*x509.Certificate) error

	// Push are the options for a peer that asks for them (--client). They must have no comma, and must fit into MaxPush.
	Push []string
	// Pulled makes this end ask for the options of the peer in each session (--pull), and gets these options.
	Pulled func(options []string)
}

// MaxPush is the room for InPlace.Push in one control text, in bytes, with a separator for each option.
const MaxPush = maxText - 64

const (
	pushReply = "PUSH_REPLY"
	// pullInterval is the pause between two requests. OpenVPN does not answer a request that comes too early.
	pullInterval = time.Second
)

// tlsConfig returns the configuration for one handshake.
func (p *InPlace) tlsConfig(cfg *Config) (*tls.Config, error) {
	t := *cfg.TLS
	if p.CRLs != nil {
		var err error
		if t.CRLs, err = p.CRLs(); err != nil {
			return nil, &certificateError{err}
		}
	}
	config := tlsConfig(&t, cfg.Now)
	verify := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if err := verify(state); err != nil || p.Verify == nil {
			return err
		}
		if err := p.Verify(state.PeerCertificates); err != nil {
			return &certificateError{err}
		}
		return nil
	}
	p.TLS.restrict(config)
	return config, nil
}

// reply returns the answer to a PUSH_REQUEST. A peer that pulls takes the negotiated cipher only from this text.
// cipher is empty if the peer does not negotiate.
func (p *InPlace) reply(cipher Cipher) string {
	text := strings.Join(append([]string{pushReply}, p.Push...), ",")
	if cipher != "" {
		text += fmt.Sprintf(",cipher %s", cipher)
	}
	return text
}

// requestOptions sends PUSH_REQUEST until ctx or the connection ends.
func requestOptions(ctx context.Context, conn *tls.Conn) {
	tick := time.NewTicker(pullInterval)
	defer tick.Stop()
	for {
		if _, err := conn.Write([]byte("PUSH_REQUEST\x00")); err != nil {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// setMSS derives the limit of clamp from the format of the data packets.
func (l *link) setMSS(a agreement) {
	if cfg := &l.endpoint.cfg; cfg.InPlace != nil {
		l.mss.Store(int64(cfg.InPlace.MSSFix.mss(cfg, a, cfg.InPlace.OverIPv4)))
	}
}

// clamp applies InPlace.MSSFix to inner packets.
func (l *link) clamp(packets [][]byte) {
	if mss := int(l.mss.Load()); mss > 0 {
		for _, p := range packets {
			clampMSS(p, mss)
		}
	}
}
