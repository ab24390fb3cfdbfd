package embedtest

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// lan is a site gateway with a TUN device, whose host has 10.10.0.5 and fd10::5, and a program with 10.20.0.7.
type lan struct {
	config           overlay.Config // of gateway
	gateway, program *overlay.Mesh
}

// newLAN runs the test again in a network namespace of its own, and returns nil. In there it returns a lan.
func newLAN(t *testing.T) *lan {
	const inside = "EMBEDTEST_INSIDE"
	if os.Getenv(inside) == "" {
		again := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$")
		again.Env = append(os.Environ(), inside+"=1")
		again.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
		if out, err := again.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
		return nil
	}
	for _, args := range []string{"link set lo up", "addr add 192.0.2.1/24 dev lo", "addr add 10.10.0.5/16 dev lo", "addr add fd10::5/64 dev lo"} {
		if out, err := exec.Command("ip", strings.Fields(args)...).CombinedOutput(); err != nil {
			t.Fatalf("ip %s: %v: %s", args, err, out)
		}
	}
	store := overlay.OpenDir(filepath.Join(t.TempDir(), "state"))
	_, err := overlay.Init(store, overlay.InitRequest{Mesh: "test", Site: "a", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16"), netip.MustParsePrefix("fd10::/64")}})
	check(t, err)
	underlay := func() []netip.Addr { return []netip.Addr{netip.MustParseAddr("192.0.2.1")} }
	l := &lan{config: overlay.Config{Store: store, Device: overlay.DeviceTUN, Interface: "pmtest0", KeepHost: true, LocalAddrs: underlay}}
	l.gateway = mustOpen(t, l.config)
	l.program = mustOpen(t, overlay.Config{Store: mustJoin(t, l.gateway, "b", netip.MustParsePrefix("10.20.0.7/32")), LocalAddrs: underlay})
	check(t, errors.Join(l.program.WaitReachable(t.Context(), "a"), l.gateway.WaitReachable(t.Context(), "b")))
	return l
}

// echo serves until l is closed.
func echo(l net.Listener) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			_, _ = io.Copy(conn, conn)
			_ = conn.Close()
		}()
	}
}

// mustBounce sends a megabyte to an echo server, and compares.
func mustBounce(t *testing.T, conn net.Conn) {
	t.Helper()
	message, got := make([]byte, 1<<20), make([]byte, 1<<20)
	_, _ = rand.Read(message)
	check(t, conn.SetDeadline(time.Now().Add(time.Minute)))
	go func() { _, _ = conn.Write(message) }() // the reader compares
	if _, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got, message) {
		t.Fatalf("%v to %v: another echo, or %v", conn.LocalAddr(), conn.RemoteAddr(), err)
	}
}

func mustConnect(t *testing.T, dial func(context.Context, string, string) (net.Conn, error), address string) (conn net.Conn) {
	t.Helper()
	testwait.True(t, "route to "+address, func() bool { // the gateway installs the host's routes after its device's
		var err error
		if conn, err = dial(t.Context(), "tcp", address); !errors.Is(err, syscall.ENETUNREACH) && !errors.Is(err, syscall.EHOSTUNREACH) {
			check(t, err)
		}
		return err == nil
	})
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func TestProgramReachesHostsOfALAN(t *testing.T) {
	site := newLAN(t)
	if site == nil {
		return
	}
	host, err := net.Listen("tcp", ":80")
	check(t, err)
	defer host.Close()
	program, err := site.program.Listen("tcp", ":80")
	check(t, err)
	go echo(host)
	go echo(program)
	conns := []net.Conn{
		mustConnect(t, new(net.Dialer).DialContext, "10.20.0.7:80"), mustConnect(t, new(net.Dialer).DialContext, program.Addr().String()),
		mustConnect(t, site.program.DialContext, "10.10.0.5:80"), mustConnect(t, site.program.DialContext, "[fd10::5]:80"),
	}
	for _, conn := range conns {
		mustBounce(t, conn)
	}
	// The host keeps its connections while its gateway restarts.
	check(t, (*core.Mesh)(site.gateway).CloseToRestart())
	check(t, mustOpen(t, site.config).WaitReachable(t.Context(), "b"))
	mustBounce(t, conns[2])
	mustBounce(t, conns[3])
}

// A TCP health check of HAProxy connects and resets. raft calls RemoteAddr().String() on what it accepts.
func TestRaftSurvivesHealthChecks(t *testing.T) {
	site := newLAN(t)
	if site == nil {
		return
	}
	address := string(newTransport(t, site.program).LocalAddr())
	for range 200 {
		conn := mustConnect(t, new(net.Dialer).DialContext, address)
		check(t, errors.Join(conn.(*net.TCPConn).SetLinger(0), conn.Close()))
	}
}
