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
	Port    uint16 // 0: the port of ssh_config, or 22
	User    string // empty: root; or the user of ssh_config if Address is an alias or Sudo is set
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
	// Via is the jump host, or nil for a direct connection. Close does not close the jump host.
	Via *SSH
	// KeepAlive is the interval of keepalive requests. Three intervals without a reply end the connection. 0 means
	// 15 seconds.
	KeepAlive time.Duration
	// ConnectTimeout bounds a login without prompts; 0 means 15 seconds. A longer ConnectTimeout in ssh_config
	// takes precedence.
	ConnectTimeout time.Duration
	// Builtin uses the built-in client even if there is an ssh in PATH. It reads no ssh_config.
	Builtin bool
	// Prompter asks for passwords and second factors; nil: there is no user to ask.
	Prompter *Prompter
	// NoProxy returns what is added to no_proxy on hosts whose logins have an HTTP proxy. It may be nil. It is called for each
	// command, because the pod range of an existing cluster may be known only after the login.
	NoProxy func() []string
}

const (
	keepAlive           = 15 * time.Second
	maxMissedKeepAlives = 3

	// maxSessions leaves two of the ten sessions that sshd allows on a connection
	// (MaxSessions in sshd_config(5)): one to end commands, and one to spare.
	maxSessions = 8
	// A busy server may still count sessions that the client has ended. If the server refuses a session, the client
	// therefore retries every sessionPause, for at most sessionPatience.
	sessionPause    = 100 * time.Millisecond
	sessionPatience = 10 * time.Second

	// killGrace is the time between SIGTERM and SIGKILL. killTimeout bounds the whole wait for a cancelled command.
	killGrace   = 3 * time.Second
	killTimeout = 10 * time.Second
)

// SSH is a Host that is reached over SSH. It connects when it is first used,
// and again when it is used after the connection broke. All commands share one connection, and each has its own session.
// Both the OpenSSH client and the built-in client yield an *ssh.Client, so only the login and the keepalives differ.
type SSH struct {
	files    // the file operations, as shell scripts that go through Run
	config   Config
	sessions chan struct{} // holds one value for each session in use
	killing  chan struct{} // holds a value while the extra session for signals is in use

	dialing sync.Mutex // held while a connection is made, so that concurrent calls share one connection

	loginErr atomic.Pointer[error]  // the error of Login, which the next command returns
	password atomic.Pointer[string] // the password that sudo accepted

	mu     sync.Mutex // guards what follows
	conn   *connection
	closed bool
}

// connection is a login on a machine.
type connection struct {
	client  *ssh.Client
	user    string        // the user who is logged in
	control string        // OpenSSH's control socket; empty with the built-in client
	stop    func()        // ends the ssh process; nil if kubeinit has started no process
	timeout time.Duration // the login's timeout, which also bounds isBroken
	gone    chan struct{} // closed when the connection has ended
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

// errorf is fmt.Errorf with the host's name as a prefix.
func (h *SSH) errorf(format string, args ...any) error {
	return fmt.Errorf("%s: %w", h.config.Name, fmt.Errorf(format, args...))
}

// Connect opens a connection if there is none, and so shows whether the machine can be reached. The other methods
// connect by themselves. The error can be a *KeyError.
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
		case <-c.gone: // reconnect below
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
		_ = c.client.Wait() // the calls that use the connection report why it ended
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
	if c.control == "" { // only the built-in client needs this, because OpenSSH has ServerAliveInterval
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
	for retried := false; ; retried = true {
		via, err := h.config.Via.connected(ctx)
		if err != nil {
			return nil, err
		}
		c, err := h.dialVia(ctx, via)
		if err == nil || retried || !via.isBroken(ctx) {
			return c, err
		}
		via.discard()
	}
}

// isBroken tests the connection by opening a session. A refusal by the server shows that the connection works.
// A timeout does not count as broken either.
func (c *connection) isBroken(ctx context.Context) bool {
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

// dialVia connects through via, or directly if via is nil. It uses the user's OpenSSH client, unless there is none or
// Config.Builtin is set.
func (h *SSH) dialVia(ctx context.Context, via *connection) (*connection, error) {
	if program, err := exec.LookPath("ssh"); err == nil && !h.config.Builtin {
		return h.dialOpenSSH(ctx, program, via)
	}
	return h.retryDropped(ctx, func() (*connection, error) { return h.dialBuiltin(ctx, via) })
}

// causeOr returns the cause of ctx if ctx has ended, because err is then only a consequence. Otherwise it returns err.
func causeOr(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

// keepAlive sends keepalive requests, one at a time. It closes the connection if a request has no reply for
// maxMissedKeepAlives intervals.
func (h *SSH) keepAlive(client *ssh.Client, gone <-chan struct{}) {
	tick := time.NewTicker(h.config.KeepAlive)
	defer tick.Stop()
	answers := make(chan struct{}, 1)
	// waiting says that a request has no reply yet, and missed counts the intervals since that request.
	waiting, missed := false, 0
	for {
		select {
		case <-gone:
			return
		case <-answers:
			waiting, missed = false, 0
		case <-tick.C:
			if waiting {
				missed++
				if missed >= maxMissedKeepAlives {
					_ = client.Close() // running calls get the error
					return
				}
				continue
			}
			waiting = true
			go func() { // ends with the answer, or the connection
				// Even a negative reply shows that the server is alive. An error means that the connection has ended.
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
	h.closed = true
	h.conn = nil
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
