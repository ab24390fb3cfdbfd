// Command wireguard is wireguard-go's netstack as make bench-embed measures it.
package main

import (
	"bytes"
	"context"
	"crypto/ecdh"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun/netstack"
)

func main() { runAgent(new(wireguard)) }

// The two ends. Their keys and addresses follow from these numbers.
const (
	server byte = iota + 1
	client
)

const port = 51820

func key(end byte) *ecdh.PrivateKey {
	k, _ := ecdh.X25519().NewPrivateKey(bytes.Repeat([]byte{end}, 32)) // any 32 bytes are a key
	return k
}

func address(end byte) netip.Addr { return netip.AddrFrom16([16]byte{0xfd, 15: end}) }

type wireguard struct {
	endpoint string
	stack    *netstack.Net
}

func (w *wireguard) up(own, peer byte, more string) error {
	tun, stack, err := netstack.CreateNetTUN([]netip.Addr{address(own)}, nil, device.DefaultMTU)
	if err != nil {
		return err
	}
	w.stack = stack
	d := device.NewDevice(tun, conn.NewDefaultBind(), device.NewLogger(device.LogLevelError, ""))
	config := fmt.Sprintf("private_key=%x\nlisten_port=%d\npublic_key=%x\nallowed_ip=%v/128\n%s", key(own).Bytes(), port, key(peer).PublicKey().Bytes(), address(peer), more)
	return errors.Join(d.IpcSet(config), d.Up())
}

func (w *wireguard) serve(_ context.Context, underlay string) (net.Listener, string, error) {
	if err := w.up(server, client, ""); err != nil {
		return nil, "", err
	}
	l, err := w.stack.ListenTCPAddrPort(netip.AddrPortFrom(address(server), 80))
	return l, fmt.Sprint(underlay, ":", port), err
}

func (w *wireguard) join(_ context.Context, token string) error {
	w.endpoint = token
	return nil
}

func (w *wireguard) start(context.Context) error {
	return w.up(client, server, "endpoint="+w.endpoint+"\n")
}

func (w *wireguard) dial(ctx context.Context) (net.Conn, error) {
	return w.stack.DialContextTCPAddrPort(ctx, netip.AddrPortFrom(address(server), 80))
}

// direct has nothing to wait for: there is no relay.
func (*wireguard) direct(context.Context) error { return nil }
