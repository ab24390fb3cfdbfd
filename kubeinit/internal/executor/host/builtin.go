package host

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"sync/atomic"

	"golang.org/x/crypto/ssh"
)

// dialBuiltin makes one attempt with the built-in client.
func (h *SSH) dialBuiltin(parent context.Context, via *connection) (*connection, error) {
	timeout := h.loginTimeout(0)
	ctx, cancel := context.WithTimeoutCause(parent, timeout, fmt.Errorf("no answer in %s", timeout))
	defer cancel()
	config, release, err := h.clientConfig(ctx)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", h.config.Name, err)
	}
	defer release()
	tcp, err := h.dialTCP(ctx, via)
	if err != nil {
		return nil, h.errorf("connect to %s: %w", h.address(), because(ctx, err))
	}
	conn := &handshake{Conn: tcp}
	config.HostKeyCallback = conn.watchHostKey(config.HostKeyCallback)
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() }) // the handshake knows no context
	c, chans, requests, err := ssh.NewClientConn(conn, h.address(), config)
	if !stop() && err == nil {
		_ = c.Close() // the connection was never used
		err = context.Cause(ctx)
	}
	if err == nil {
		return &connection{client: ssh.NewClient(c, chans, requests), user: h.user(), timeout: timeout}, nil
	}
	_ = conn.Close() // it may be closed already
	timedOut := ctx.Err() != nil && parent.Err() == nil
	switch {
	case timedOut && conn.gotVersion.Load() && !conn.gotHostKey.Load():
		return nil, h.errorf("%w", ErrStalled)
	case ctx.Err() == nil && conn.failed.Load() && !conn.gotVersion.Load():
		err = fmt.Errorf("%w: %w", errDropped, err)
	}
	return nil, h.errorf("%w", h.handshakeError(because(ctx, err)))
}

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

// handshake is a connection that notes how far the SSH handshake has come, as the log of OpenSSH does.
type handshake struct {
	net.Conn
	gotVersion, gotHostKey atomic.Bool
	failed                 atomic.Bool // a read or a write has failed

	banner []byte // what the server has sent before its version; package ssh reads a bounded amount
}

// Read looks for the line with the server's version, which other lines may precede (RFC 4253, section 4.2).
func (c *handshake) Read(p []byte) (int, error) {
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
func (c *handshake) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if err != nil {
		c.failed.Store(true)
	}
	return n, err
}

func (c *handshake) watchHostKey(check ssh.HostKeyCallback) ssh.HostKeyCallback {
	return func(name string, remote net.Addr, key ssh.PublicKey) error {
		c.gotHostKey.Store(true)
		return check(name, remote, key)
	}
}
