// Package kubehttp sends requests to the Kubernetes API with the credentials of a kubelet. The services that kubeinit
// installs on nodes use the package in place of kubectl.
package kubehttp

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"time"
)

// connectionTimeout bounds the setup of a connection. It is also the idle time before an HTTP/2 ping, and the timeout of that ping.
const connectionTimeout = 15 * time.Second

// Config describes the API server and the credentials.
type Config struct {
	Endpoint string // NAME:PORT; the server's certificate must be valid for NAME
	// CAFile has the cluster's CA, and IdentityFile the client's certificate and key. Both are read for each
	// connection: they do not exist before the node joins, and the kubelet rotates its certificate.
	CAFile, IdentityFile string
	UserAgent            string
	Dial                 func(ctx context.Context, network, address string) (net.Conn, error) // required
}

// Client is safe for concurrent use. It follows no redirects and uses no HTTP proxy.
type Client struct {
	config Config
	http   *http.Client
}

// New returns a client, which connects at its first request.
func New(config Config) *Client {
	return &Client{config, &http.Client{
		CheckRedirect: func(*http.Request, []*http.Request) error { return errors.New("unexpected redirect") },
		Transport: &http.Transport{
			ForceAttemptHTTP2: true,
			HTTP2:             &http.HTTP2Config{SendPingTimeout: connectionTimeout, PingTimeout: connectionTimeout},
			DialTLSContext:    config.dialTLS,
		},
	}}
}

// Get returns the body of a response of the media type accept. Any status other than 200 is an error.
func (c *Client) Get(ctx context.Context, path, accept string) (io.ReadCloser, error) {
	return c.do(ctx, http.MethodGet, path, accept, nil)
}

// Patch sends a JSON merge patch, and returns the response as Get does.
func (c *Client) Patch(ctx context.Context, path, accept string, patch []byte) (io.ReadCloser, error) {
	return c.do(ctx, http.MethodPatch, path, accept, patch)
}

// CloseIdleConnections makes the next request read the credentials again.
func (c *Client) CloseIdleConnections() { c.http.CloseIdleConnections() }

func (c *Client) do(ctx context.Context, method, path, accept string, patch []byte) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, method, "https://"+c.config.Endpoint+path, bytes.NewReader(patch))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept", accept)
	req.Header.Set("User-Agent", c.config.UserAgent)
	if patch != nil {
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}
	res, err := c.http.Do(req)
	if err != nil {
		return nil, err
	}
	if res.StatusCode != http.StatusOK {
		return nil, errors.Join(fmt.Errorf("%s %s: %s", method, req.URL.Path, res.Status), res.Body.Close())
	}
	return res.Body, nil
}

// dialTLS reads the CA and the client certificate from their files, and opens a TLS connection with them.
func (c Config) dialTLS(ctx context.Context, network, address string) (net.Conn, error) {
	ca, err := os.ReadFile(c.CAFile)
	if err != nil {
		return nil, err
	}
	identity, err := tls.LoadX509KeyPair(c.IdentityFile, c.IdentityFile)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.IdentityFile, err)
	}
	config := &tls.Config{
		RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{identity},
		NextProtos: []string{"h2", "http/1.1"}, MinVersion: tls.VersionTLS12,
	}
	if !config.RootCAs.AppendCertsFromPEM(ca) {
		return nil, fmt.Errorf("no certificate in %s", c.CAFile)
	}
	if config.ServerName, _, err = net.SplitHostPort(address); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, connectionTimeout)
	defer cancel()
	tcp, err := c.Dial(ctx, network, address)
	if err != nil {
		return nil, err
	}
	conn := tls.Client(tcp, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = tcp.Close() // the handshake's error is the cause
		return nil, err
	}
	return conn, nil
}
