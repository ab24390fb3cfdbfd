//go:build linux

// Wgbench is a WireGuard endpoint with one peer, which `make bench-engine` runs to compare package
// wgfast with wireguard-go over the same socket. It is no part of a release, and lives here
// because it imports packages that are internal to overlay.
package main

import (
	"context"
	"crypto/ecdh"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/signal"
	"runtime/pprof"
	"syscall"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/wgfast"
)

// settings are the only argument, as JSON. Keys are derived from the numbers, which
// is fine where nothing is secret.
type settings struct {
	Interface string
	MTU       int
	Library   bool
	Own, Peer byte
	Port      uint16
	Endpoint  string
	Allowed   netip.Prefix
	Profile   string // file for a CPU profile; empty: none
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run() error {
	if len(os.Args) != 2 {
		return errors.New("want settings as JSON")
	}
	var s settings
	if err := json.Unmarshal([]byte(os.Args[1]), &s); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if s.Profile != "" {
		f, err := os.Create(s.Profile)
		if err != nil {
			return err
		}
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		defer func() {
			pprof.StopCPUProfile()
			_ = f.Close()
		}()
	}
	t, err := tun.CreateTUN(s.Interface, s.MTU)
	if err != nil {
		return err
	}
	open := s.ours
	if s.Library {
		open = s.library
	}
	end, err := open(t)
	if err != nil {
		return err
	}
	fmt.Println("ready")
	<-ctx.Done()
	end()
	return nil
}

func key(n byte) *ecdh.PrivateKey {
	k, err := ecdh.X25519().NewPrivateKey([]byte{1: n, 7: 200, 31: 64})
	if err != nil {
		panic(err)
	}
	return k
}

func (s settings) ours(t tun.Device) (func(), error) {
	bind := udp.New()
	d, err := wgfast.New(wgfast.Config{
		Interface: t, Bind: fixedPort{bind, s.Port}, Private: wgfast.Key(key(s.Own).Bytes()),
		Trouble: func(what string, err error) { fmt.Println(what, err) },
	})
	if err != nil {
		return nil, err
	}
	to, err := bind.ParseEndpoint(s.Endpoint)
	if err != nil {
		return nil, err
	}
	public := wgfast.Key(key(s.Peer).PublicKey().Bytes())
	if err := d.AddPeer(public, wgfast.Key{}, to); err != nil {
		return nil, err
	}
	d.Allow(public, s.Allowed)
	return func() { _ = d.Close() }, nil
}

// fixedPort opens one port whatever is asked for.
type fixedPort struct {
	*udp.Bind
	port uint16
}

func (s settings) library(t tun.Device) (func(), error) {
	d := device.NewDevice(t, udp.New(), device.NewLogger(device.LogLevelError, ""))
	err := d.IpcSet(fmt.Sprintf("private_key=%s\nlisten_port=%d\npublic_key=%s\nendpoint=%s\nallowed_ip=%v\n",
		hex.EncodeToString(key(s.Own).Bytes()), s.Port, hex.EncodeToString(key(s.Peer).PublicKey().Bytes()), s.Endpoint, s.Allowed))
	return d.Close, err
}

// Open implements conn.Bind.
func (b fixedPort) Open(uint16) ([]conn.ReceiveFunc, uint16, error) { return b.Bind.Open(b.port) }
