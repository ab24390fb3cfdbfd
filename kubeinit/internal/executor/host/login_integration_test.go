//go:build integration

package host

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// Each host with a ProxyJump makes its own connection to the bastion. By default, the sshd of the bastion begins to
// drop connections when ten have not authenticated yet.
func TestManyHostsLogInThroughOneBastion(t *testing.T) {
	t.Parallel()
	const fastKex = "KexAlgorithms curve25519-sha256\n"
	home := t.TempDir()
	alias(t, newSSHD(t, fastKex+"MaxStartups 10\n"), home, "bastion", "User root")
	c := alias(t, newSSHD(t, fastKex), home, "target", "ProxyJump bastion")
	var hosts []Host
	for range 30 {
		hosts = append(hosts, open(t, c))
	}
	Login(t.Context(), slices.Values(hosts))
	var wg sync.WaitGroup
	for _, h := range hosts {
		wg.Go(func() { mustSay(t, h, "input", "cat") })
	}
	wg.Wait()
}

func TestConnectTimeoutOfSSHConfigLengthensTheLogin(t *testing.T) {
	t.Parallel()
	c := alias(t, newSSHD(t, ""), t.TempDir(), "slow", "ConnectTimeout 2m")
	c.ConnectTimeout = time.Nanosecond
	h := open(t, c)
	mustSay(t, h, "input", "cat")
	if conn, err := h.connected(t.Context()); err != nil || conn.timeout != 2*time.Minute {
		t.Errorf("the test of the connection does not wait as long as the login: %+v, %v", conn, err)
	}
}

func TestBothClientsRepeatOnlyADroppedLogin(t *testing.T) {
	t.Parallel()
	for _, builtin := range []bool{false, true} {
		t.Run(fmt.Sprintf("builtin=%t", builtin), func(t *testing.T) {
			t.Parallel()
			c := newSSHD(t, "")
			c.Builtin = builtin
			port := c.Port
			var connections atomic.Int32
			c.Port = serveTCP(t, func(client net.Conn) {
				switch connections.Add(1) {
				case 1:
					fmt.Fprint(client, "Exceeded MaxStartups\r\n")
				case 2: // older versions of sshd say nothing
				default:
					relay(client, port)
				}
			})
			known, err := os.ReadFile(c.KnownHosts)
			if err != nil {
				t.Fatal(err)
			}
			mustWrite(t, c.KnownHosts, strings.ReplaceAll(string(known), fmt.Sprintf("]:%d ", port), fmt.Sprintf("]:%d ", c.Port)), 0o600)
			mustSay(t, open(t, c), "input", "cat")
			mustWrite(t, c.Home+"/authorized_keys", "", 0o600)
			if err := open(t, c).Connect(t.Context()); err == nil || connections.Load() != 4 {
				t.Errorf("error %v after %d connections, want a refusal at the fourth", err, connections.Load())
			}
		})
	}
}

// relay connects a client to a port of this machine.
func relay(client net.Conn, port uint16) {
	server, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		return // the login fails
	}
	defer server.Close()
	go func() { _, _ = io.Copy(client, server) }()
	_, _ = io.Copy(server, client)
}

// Other clients can use up MaxStartups of a bastion. The sshd then closes new connections without its version.
func TestLoginIsRepeatedIfABastionDropsTheConnection(t *testing.T) {
	t.Parallel()
	home := t.TempDir()
	bastion := newSSHD(t, "")
	port := bastion.Port
	var connections atomic.Int32
	bastion.Port = serveTCP(t, func(client net.Conn) {
		if connections.Add(1) <= 2 {
			fmt.Fprint(client, "Exceeded MaxStartups\r\n")
			return
		}
		relay(client, port)
	})
	alias(t, bastion, home, "bastion", fmt.Sprintf("User root\nHostKeyAlias [127.0.0.1]:%d", port))
	mustSay(t, open(t, alias(t, newSSHD(t, ""), home, "target", "ProxyJump bastion")), "input", "cat")

	// A refused key is not offered again, because a bastion may ban the workstation after several failures.
	mustWrite(t, bastion.Home+"/authorized_keys", "", 0o600)
	before := connections.Load()
	err := open(t, Config{Name: "target", Address: "target", Home: home}).Connect(t.Context())
	if n := connections.Load() - before; err == nil || n != 1 {
		t.Errorf("error %v after %d connections, want an error after 1", err, n)
	}
}

func TestProxyJumpToASilentBastionEndsAfterTheLogin(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var closed atomic.Bool
	port := serveTCP(t, func(conn net.Conn) {
		cancel()
		_, _ = io.Copy(io.Discard, conn)
		closed.Store(true)
	})
	c := alias(t, newSite(t).config(), t.TempDir(), "target", fmt.Sprintf("ConnectTimeout 2m\nProxyJump 127.0.0.1:%d", port))
	c.ConnectTimeout = 2 * time.Second
	c.KeepAlive = time.Hour
	if open(t, c).Connect(ctx) == nil {
		t.Error("the login through a silent bastion succeeds")
	}
	testwait.True(t, "the ssh of ProxyJump closes its connection", closed.Load)
}

func TestSlowLoginsAreBounded(t *testing.T) {
	t.Parallel()
	var connections atomic.Int32
	silent := newSite(t).config()
	silent.Port = serveTCP(t, func(conn net.Conn) {
		connections.Add(1)
		_, _ = io.Copy(io.Discard, conn)
	})
	c := alias(t, silent, t.TempDir(), "silent", "ConnectTimeout 1h")
	c.ConnectTimeout = time.Millisecond // each login is slow at once
	const limit = parallelLogins + slowLogins
	var hosts []Host
	for range 2 * limit {
		hosts = append(hosts, open(t, c))
	}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { Login(ctx, slices.Values(hosts)) })
	testwait.True(t, "slow logins let further logins begin", func() bool { return connections.Load() >= limit })
	time.Sleep(time.Second) // logins beyond the limit would connect meanwhile
	if n := connections.Load(); n != limit {
		t.Errorf("%d logins are in progress, want %d", n, limit)
	}
}
