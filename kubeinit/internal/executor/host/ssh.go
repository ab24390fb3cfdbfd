package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Config says how a machine is reached over SSH.
type Config struct {
	Name    string // in the inventory
	Address string // a name, an alias of ssh_config or an address, without a port
	Port    uint16 // 0: that of ssh_config, or 22
	User    string // empty: root, or that of ssh_config for an alias or with Sudo
	// Sudo runs every command through sudo.
	Sudo bool
	// Key is the file of a private key. Empty: the keys of the agent, then
	// id_ed25519, id_ecdsa and id_rsa in Home/.ssh.
	Key string
	// KnownHosts is the file with the keys of hosts. Empty: Home/.ssh/known_hosts
	// and /etc/ssh/ssh_known_hosts.
	KnownHosts string
	// Home is the home directory of the user; paths may begin with ~/.
	Home string
	// AgentSocket is where an SSH agent listens; empty: there is none.
	AgentSocket string
	// Via is the machine through which this one is reached; nil: directly. It
	// is not closed with this one.
	Via *SSH
	// KeepAlive is how often a sign of life is asked for; three without an answer
	// end the connection. 0 means 15 seconds.
	KeepAlive time.Duration
	// ConnectTimeout bounds a login without prompts; 0 means 15 seconds. A longer ConnectTimeout in ssh_config
	// takes precedence.
	ConnectTimeout time.Duration
	// Builtin uses the built-in client even if there is an ssh in PATH. It reads no ssh_config.
	Builtin bool
	// Prompter asks for passwords and second factors; nil: there is no user to ask.
	Prompter *Prompter
	// NoProxy is added to no_proxy on hosts whose logins have an HTTP proxy.
	NoProxy []string
}

const (
	keepAlive   = 15 * time.Second
	missedAlive = 3

	// maxSessions leaves two of the ten sessions that sshd allows on a connection
	// (MaxSessions in sshd_config(5)): one to end commands, and one to spare.
	maxSessions = 8
	// A busy server may count sessions that have ended here already: one that
	// refuses another is asked again after sessionPause, for sessionPatience.
	sessionPause    = 100 * time.Millisecond
	sessionPatience = 10 * time.Second

	// killGrace is how long a command has after SIGTERM, and killTimeout how
	// long the end of one is waited for.
	killGrace   = 3 * time.Second
	killTimeout = 10 * time.Second
)

// SSH is a Host that is reached over SSH. It connects when it is first used,
// and again when it is used after the connection broke.
type SSH struct {
	files
	config   Config
	sessions chan struct{} // holds one value for each session in use
	killing  chan struct{} // holds one while a command is being ended

	dialing sync.Mutex // held while a connection is made, so that there is one

	loginErr atomic.Pointer[error]  // of Login, for the next command
	password atomic.Pointer[string] // the one that sudo accepted

	mu     sync.Mutex // guards what follows
	conn   *connection
	closed bool
}

// connection is a login on a machine.
type connection struct {
	client  *ssh.Client
	user    string
	control string        // OpenSSH's control socket; empty with the built-in client
	stop    func()        // ends the ssh process; nil if there is none of ours
	timeout time.Duration // of the login
	gone    chan struct{} // closed when client is
}

var _ Host = (*SSH)(nil)

// NewSSH returns a machine and does not connect to it.
func NewSSH(c Config) *SSH {
	if c.KeepAlive <= 0 {
		c.KeepAlive = keepAlive
	}
	c.ConnectTimeout = cmp.Or(c.ConnectTimeout, connectTimeout)
	h := &SSH{config: c, sessions: make(chan struct{}, maxSessions), killing: make(chan struct{}, 1)}
	h.files = files{c.Name, h.Run}
	return h
}

func (h *SSH) address() string {
	return net.JoinHostPort(h.config.Address, strconv.Itoa(int(cmp.Or(h.config.Port, inventory.DefaultSSHPort))))
}

func (h *SSH) user() string { return cmp.Or(h.config.User, inventory.DefaultUser) }

func (h *SSH) errorf(format string, args ...any) error {
	return fmt.Errorf("%s: %w", h.config.Name, fmt.Errorf(format, args...))
}

// Connect connects, if there is no connection. Other methods do so themselves;
// Connect tells whether the machine can be reached. The error can be a
// *KeyError.
func (h *SSH) Connect(ctx context.Context) error {
	_, err := h.connected(ctx)
	return err
}

// connected returns a connection, and makes one if there is none.
func (h *SSH) connected(ctx context.Context) (*connection, error) {
	h.dialing.Lock()
	defer h.dialing.Unlock()
	h.mu.Lock()
	c, closed := h.conn, h.closed
	h.mu.Unlock()
	switch {
	case closed:
		return nil, h.errorf("%w", net.ErrClosed)
	case c != nil:
		select {
		case <-c.gone:
		default:
			return c, nil
		}
	}
	c, err := h.dial(ctx)
	if err != nil {
		return nil, err
	}
	c.gone = make(chan struct{})
	go func() { // ends with the connection
		_ = c.client.Wait() // why it ended is what its users report
		close(c.gone)
		if c.stop != nil {
			c.stop()
		}
	}()
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		_ = c.client.Close() // it was never used
		return nil, h.errorf("%w", net.ErrClosed)
	}
	h.conn = c
	if c.control == "" { // OpenSSH has ServerAliveInterval
		go h.keepAlive(c.client, c.gone) // ends with the connection
	}
	return c, nil
}

// dial makes a connection. If the connection to the jump host is broken, dial reconnects to the jump host and tries
// once more.
func (h *SSH) dial(ctx context.Context) (*connection, error) {
	if h.config.Via == nil {
		return h.dialVia(ctx, nil)
	}
	for again := false; ; again = true {
		via, err := h.config.Via.connected(ctx)
		if err != nil {
			return nil, err
		}
		c, err := h.dialVia(ctx, via)
		if err == nil || again || !via.broken(ctx) {
			return c, err
		}
		via.discard()
	}
}

// broken tests the connection by opening a session. A refusal shows that it works.
func (c *connection) broken(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	session, err := c.newSession(ctx)
	if err == nil {
		_ = session.Close() // it was only opened
		return false
	}
	_, refused := errors.AsType[*ssh.OpenChannelError](err)
	return !refused && ctx.Err() == nil
}

// discard closes a broken connection, so that connected makes a new one.
func (c *connection) discard() {
	_ = c.client.Close() // it is broken already
	<-c.gone
}

// dialVia connects through via, or directly if that is nil: with the user's OpenSSH client, if
// there is one.
func (h *SSH) dialVia(ctx context.Context, via *connection) (*connection, error) {
	if program, err := exec.LookPath("ssh"); err == nil && !h.config.Builtin {
		return h.dialOpenSSH(ctx, program, via)
	}
	return h.retryDropped(ctx, func() (*connection, error) { return h.dialBuiltin(ctx, via) })
}

// because puts the reason why ctx ended in the place of what followed from it.
func because(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

// keepAlive asks for signs of life, and closes a connection without them.
func (h *SSH) keepAlive(client *ssh.Client, gone <-chan struct{}) {
	tick := time.NewTicker(h.config.KeepAlive)
	defer tick.Stop()
	answers := make(chan struct{}, 1)
	waiting, missed := false, 0
	for {
		select {
		case <-gone:
			return
		case <-answers:
			waiting, missed = false, 0
		case <-tick.C:
			if waiting {
				if missed++; missed >= missedAlive {
					_ = client.Close() // running calls get the error
					return
				}
				continue
			}
			waiting = true
			go func() { // ends with the answer, or the connection
				// Any answer will do, and an error is the end of the connection.
				if _, _, err := client.SendRequest("keepalive@openssh.com", true, nil); err == nil {
					answers <- struct{}{}
				}
			}()
		}
	}
}

// Close ends the connection.
func (h *SSH) Close() error {
	h.mu.Lock()
	c := h.conn
	h.closed, h.conn = true, nil
	h.mu.Unlock()
	if c == nil {
		return nil
	}
	err := c.client.Close()
	if c.stop != nil {
		c.stop()
	}
	if err != nil && !errors.Is(err, net.ErrClosed) && !errors.Is(err, io.EOF) {
		return h.errorf("close: %w", err)
	}
	return nil
}
