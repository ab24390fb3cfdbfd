package apiproxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"
)

// State is what is known of an API server. Smaller is better.
type State int

// The states.
const (
	Ready   State = iota // /readyz answers 200, 401 or 403
	Live                 // /readyz answers with another status
	Unknown              // not probed yet
	Silent               // accepts TCP connections, but does not answer as an API server of this cluster
	Down                 // accepts no TCP connection
)

// String returns one lower-case word.
func (s State) String() string {
	return [...]string{"ready", "live", "unknown", "silent", "down"}[min(max(s, Ready), Down)]
}

// MarshalText returns the same as String.
func (s State) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText reads what MarshalText returned.
func (s *State) UnmarshalText(text []byte) error {
	for v := Ready; v <= Down; v++ {
		if v.String() == string(text) {
			*s = v
			return nil
		}
	}
	return fmt.Errorf("state %.20q: want ready, live, unknown, silent or down", text)
}

// maxRequests is the number of probes that one connection carries. A new connection measures the round-trip time and
// verifies the certificate again.
const maxRequests = 30

// probe checks /readyz of one API server over a persistent connection. Only one goroutine may use a probe.
type probe struct {
	address netip.AddrPort
	dial    func(ctx context.Context, network, address string) (net.Conn, error)
	timing  timing

	conn     *tls.Conn      // nil if no connection is open
	in       *bufio.Reader  // reads conn through probe.Read
	left     int            // the number of bytes that the current response may still have
	roots    *x509.CertPool // the CA with which conn was verified
	requests int            // the number of requests on conn
}

// result is the outcome of one check. rtt is the time of the TCP handshake, or 0 if the check made no new connection.
type result struct {
	state State
	rtt   time.Duration
	err   error
}

// maxError limits the length in bytes of the errors that are stored and logged, because they may quote a server's answer.
const maxError = 200

// brief truncates the text of an error to maxError bytes.
func brief(err error) error {
	if err == nil || len(err.Error()) <= maxError {
		return err
	}
	return errors.New(strings.ToValidUTF8(err.Error()[:maxError], "") + "...")
}

// check finds out the server's state. It uses the open connection, unless that connection has carried maxRequests or was
// verified with another CA. Otherwise, or if the request fails, check makes a new connection. roots is nil while the
// cluster's CA is not known.
func (p *probe) check(ctx context.Context, roots *x509.CertPool) result {
	if p.conn != nil && p.roots == roots && p.requests < maxRequests {
		if state, err := p.getReadyz(ctx, time.Now().Add(p.timing.probeTimeout)); err == nil {
			return result{state: state}
		}
	}
	p.close()
	return p.connectAndCheck(ctx, roots)
}

// connectAndCheck opens a new connection and sends the first request. It keeps the connection if the server answers.
func (p *probe) connectAndCheck(ctx context.Context, roots *x509.CertPool) result {
	limit := time.Now().Add(p.timing.connectTimeout)
	dialing, cancel := context.WithDeadline(ctx, limit)
	defer cancel()
	start := time.Now()
	conn, err := p.dial(dialing, "tcp", p.address.String())
	if err != nil {
		return result{state: Down, err: brief(err)}
	}
	rtt := max(time.Since(start), 1) // 0 would mean that nothing was measured
	// A server that accepts the connection is up, and gets more time to answer, in case its machine is loaded. The wait
	// delays only the state Silent. That costs little, because a silent server keeps its connections for a while anyway,
	// and at first only ranks lower.
	limit = limit.Add(p.timing.connectTimeout)
	p.conn = tls.Client(conn, probeTLSConfig(roots))
	p.roots = roots
	p.requests = 0
	p.in = bufio.NewReader(p) // probe.Read limits the size of each response
	state, err := p.getReadyz(ctx, limit)
	if err != nil {
		p.close()
	}
	return result{state, rtt, brief(err)}
}

// getReadyz sends one request for /readyz, and maps the response to a State. The first request on a connection includes
// the TLS handshake. limit is the deadline of the whole exchange.
func (p *probe) getReadyz(ctx context.Context, limit time.Time) (State, error) {
	raw := p.conn.NetConn()
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() })
	defer stop()
	p.requests++
	p.left = maxFile
	if err := p.conn.SetDeadline(limit); err != nil {
		return Silent, err
	}
	req := "GET /readyz HTTP/1.1\r\nHost: " + p.address.String() + "\r\nUser-Agent: kubeinit-apiproxy\r\nAccept: */*\r\n\r\n"
	if _, err := io.WriteString(p.conn, req); err != nil {
		return Silent, err
	}
	res, err := http.ReadResponse(p.in, nil)
	if err != nil {
		return Silent, err
	}
	defer res.Body.Close()
	if _, err := io.Copy(io.Discard, res.Body); err != nil || res.Close {
		p.requests = maxRequests // the connection cannot carry another request, so the next check reconnects
	}
	switch res.StatusCode {
	case http.StatusOK, http.StatusUnauthorized, http.StatusForbidden:
		return Ready, nil
	}
	return Live, nil
}

// Read reads from the connection, and fails once the current response has reached maxFile bytes.
func (p *probe) Read(b []byte) (int, error) {
	if p.left <= 0 {
		return 0, errors.New("the answer is truncated")
	}
	n, err := p.conn.Read(b[:min(len(b), p.left)])
	p.left -= n
	return n, err
}

func (p *probe) close() {
	if p.conn != nil {
		_ = p.conn.NetConn().Close() // skips the TLS close_notify, whose write could block
		p.conn = nil
	}
}

// probeTLSConfig returns a configuration that accepts the certificates of the CA in roots, whatever their names. If roots
// is nil, the configuration accepts any certificate.
func probeTLSConfig(roots *x509.CertPool) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS12,
		InsecureSkipVerify: true, // VerifyConnection verifies the chain, without the names
		VerifyConnection: func(cs tls.ConnectionState) error {
			if roots == nil {
				return nil
			}
			if len(cs.PeerCertificates) == 0 {
				return errors.New("no certificate")
			}
			intermediates := x509.NewCertPool()
			for _, c := range cs.PeerCertificates[1:] {
				intermediates.AddCert(c)
			}
			_, err := cs.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates})
			return err
		},
	}
}
