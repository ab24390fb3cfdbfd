//go:build linux

// Wgbench is a WireGuard endpoint with one peer, which `make bench-engine` runs to compare package
// wgfast with wireguard-go over the same socket. For `make bench` it measures either device fed from
// memory. It is no part of a release, and lives here because it imports packages that are internal to overlay.
package main

import (
	"context"
	"crypto/ecdh"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/signal"
	"runtime/pprof"
	"strings"
	"syscall"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgfast"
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
	Memory    *memory // not nil: measure without the kernel, print bit/s and exit
	Profile   string  // file for a CPU profile; empty: none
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
	if s.Memory != nil {
		rate, err := s.Memory.run(s)
		if err == nil {
			fmt.Println(rate)
		}
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	t, err := tun.CreateTUN(s.Interface, s.MTU)
	if err != nil {
		return err
	}
	open := openOurs
	if s.Library {
		open = openLibrary
	}
	end, err := open(t, udp.New(), s.Own, s.Port, peer{s.Peer, s.Endpoint, s.Allowed})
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

// peer is another device. Its key is derived from its number.
type peer struct {
	number   byte
	endpoint string
	allowed  netip.Prefix
}

// openOurs starts a device of package wgfast, and returns what ends it.
func openOurs(t tun.Device, bind conn.Bind, own byte, port uint16, peers ...peer) (func(), error) {
	if b, ok := bind.(*udp.Bind); ok {
		bind = fixedPort{b, port}
	}
	d, err := wgfast.New(wgfast.Config{
		Interface: t, Bind: bind, Private: wgfast.Key(key(own).Bytes()),
		Trouble: func(what string, err error) { fmt.Println(what, err) },
	})
	if err != nil {
		return nil, err
	}
	for _, p := range peers {
		to, err := bind.ParseEndpoint(p.endpoint)
		if err != nil {
			return nil, err
		}
		public := wgfast.Key(key(p.number).PublicKey().Bytes())
		if err := d.AddPeer(public, wgfast.Key{}, to); err != nil {
			return nil, err
		}
		d.Allow(public, p.allowed)
	}
	return func() { _ = d.Close() }, d.Up()
}

// openLibrary is openOurs with wireguard-go.
func openLibrary(t tun.Device, bind conn.Bind, own byte, port uint16, peers ...peer) (func(), error) {
	d := device.NewDevice(t, bind, device.NewLogger(device.LogLevelError, ""))
	var config strings.Builder
	fmt.Fprintf(&config, "private_key=%x\nlisten_port=%d\n", key(own).Bytes(), port)
	for _, p := range peers {
		fmt.Fprintf(&config, "public_key=%x\nendpoint=%s\nallowed_ip=%v\n", key(p.number).PublicKey().Bytes(), p.endpoint, p.allowed)
	}
	if err := d.IpcSet(config.String()); err != nil {
		return nil, err
	}
	return d.Close, d.Up()
}

// fixedPort opens one port whatever is asked for.
type fixedPort struct {
	*udp.Bind
	port uint16
}

// Open implements conn.Bind.
func (b fixedPort) Open(uint16) ([]conn.ReceiveFunc, uint16, error) { return b.Bind.Open(b.port) }
