//go:build linux

// Wgbench prints the throughput in bit/s of package wgfast or of wireguard-go, fed from memory, for
// `make bench SECTIONS=cores`. It is no part of a release, and lives here because it imports packages that are internal
// to overlay.
package main

import (
	"crypto/ecdh"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"runtime/pprof"
	"strings"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgfast"
)

// settings are the program's only argument, as JSON.
type settings struct {
	MTU     int
	Library bool // measure wireguard-go instead of wgfast
	Memory  memory
	Profile string // file for a CPU profile; empty: none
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
	rate, err := s.Memory.run(s)
	if err != nil {
		return err
	}
	fmt.Println(rate)
	return nil
}

// key returns the private key of device number n. A predictable key is fine, because nothing in the benchmark is secret.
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

// openWgfast starts a device of package wgfast. own is the number of that device.
func openWgfast(t tun.Device, bind conn.Bind, own byte, peers ...peer) error {
	d, err := wgfast.New(wgfast.Config{
		Interface: t, Bind: bind, Private: wgfast.Key(key(own).Bytes()),
		OnError: func(what string, err error) { fmt.Println(what, err) },
	})
	if err != nil {
		return err
	}
	for _, p := range peers {
		to, err := bind.ParseEndpoint(p.endpoint)
		if err != nil {
			return err
		}
		public := wgfast.Key(key(p.number).PublicKey().Bytes())
		if err := d.AddPeer(public, wgfast.Key{}, to); err != nil {
			return err
		}
		d.Allow(public, p.allowed)
	}
	return d.Up()
}

// openWireguardGo is openWgfast for a device of wireguard-go.
func openWireguardGo(t tun.Device, bind conn.Bind, own byte, peers ...peer) error {
	d := device.NewDevice(t, bind, device.NewLogger(device.LogLevelError, ""))
	var config strings.Builder
	fmt.Fprintf(&config, "private_key=%x\n", key(own).Bytes())
	for _, p := range peers {
		fmt.Fprintf(&config, "public_key=%x\nendpoint=%s\nallowed_ip=%v\n", key(p.number).PublicKey().Bytes(), p.endpoint, p.allowed)
	}
	if err := d.IpcSet(config.String()); err != nil {
		return err
	}
	return d.Up()
}
