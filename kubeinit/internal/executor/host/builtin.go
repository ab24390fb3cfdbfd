package host

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"sync/atomic"

	"golang.org/x/crypto/ssh"
)

// dialBuiltin makes one login attempt with the built-in client. via is the connection to the jump host, or nil.
//
// If the handshake fails, the error says how far it came. A server that closes the connection before it sends its version
// gives errDropped, after which the caller tries again. A key exchange that never ends gives ErrStalled.
func (h *SSH) dialBuiltin(parent context.Context, via *connection) (*connection, error) {
	timeout := h.loginTimeout(0) // the built-in client reads no ConnectTimeout from ssh_config
	ctx, cancel := context.WithTimeoutCause(parent, timeout, fmt.Errorf("no answer in %s", timeout))
	defer cancel()
	config, release, err := h.clientConfig(ctx)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", h.config.Name, err)
	}
	defer release()
	tcp, err := h.dialTCP(ctx, via)
	if err != nil {
		return nil, h.errorf("connect to %s: %w", h.address(), causeOr(ctx, err))
	}
	conn := &handshakeConn{Conn: tcp}
	config.HostKeyCallback = conn.watchHostKey(config.HostKeyCallback)
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() }) // NewClientConn takes no context
	c, chans, requests, err := ssh.NewClientConn(conn, h.address(), config)
	closedByContext := !stop()
	if closedByContext && err == nil {
		_ = c.Close() // the connection was never used
		err = context.Cause(ctx)
	}
	if err == nil {
		return &connection{client: ssh.NewClient(c, chans, requests), user: h.user(), timeout: timeout}, nil
	}
	_ = conn.Close() // it may be closed already
	timedOut := ctx.Err() != nil && parent.Err() == nil
	switch {
	case timedOut && conn.gotVersion.Load() && !conn.gotHostKey.Load(): // the key exchange began and did not finish
		return nil, h.errorf("%w", ErrStalled)
	case ctx.Err() == nil && conn.failed.Load() && !conn.gotVersion.Load(): // the connection closed before the server's version
		err = fmt.Errorf("%w: %w", errDropped, err)
	}
	return nil, h.errorf("%w", h.handshakeError(causeOr(ctx, err)))
}

// dialTCP connects to the SSH port, directly if via is nil, and otherwise through the jump host.
func (h *SSH) dialTCP(ctx context.Context, via *connection) (net.Conn, error) {
	if via == nil {
		return new(net.Dialer).DialContext(ctx, "tcp", h.address())
	}
	conn, err := via.client.DialContext(ctx, "tcp", h.address())
	if err != nil {
		return nil, fmt.Errorf("through %s: %w", h.config.Via.Name(), err)
	}
	return conn, nil
}

// handshakeConn is a connection that records how far the SSH handshake has come. The errors of package ssh do not say so.
// For the OpenSSH client, loginError takes the same facts from ssh's log.
type handshakeConn struct {
	net.Conn
	gotVersion, gotHostKey atomic.Bool
	failed                 atomic.Bool // a read or a write has failed

	banner []byte // what the server has sent before its version; package ssh reads a bounded amount
}

// Read looks for the line with the server's version, which other lines may precede (RFC 4253, section 4.2).
func (c *handshakeConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.gotVersion.Load() {
		c.banner = append(c.banner, p[:n]...)
		c.gotVersion.Store(bytes.HasPrefix(c.banner, []byte("SSH-")) || bytes.Contains(c.banner, []byte("\nSSH-")))
	}
	if err != nil {
		c.failed.Store(true)
	}
	return n, err
}

// Write notes a failure.
func (c *handshakeConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if err != nil {
		c.failed.Store(true)
	}
	return n, err
}

// watchHostKey wraps check, and records that the server has sent its host key.
func (c *handshakeConn) watchHostKey(check ssh.HostKeyCallback) ssh.HostKeyCallback {
	return func(name string, remote net.Addr, key ssh.PublicKey) error {
		c.gotHostKey.Store(true)
		return check(name, remote, key)
	}
}
