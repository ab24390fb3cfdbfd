package wgfast_test

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"os"
	"reflect"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgfast"
)

// Both devices have the same key and the same two peers. The second never sends; its prefixes lie within those of the first.
var (
	deviceKey    = numberedKey(1)
	peerKey      = numberedKey(2)
	silentKey    = numberedKey(3)
	presharedKey = digest([]byte("preshared"))
	peerEndpoint = &conn.StdNetEndpoint{AddrPort: netip.MustParseAddrPort("192.0.2.2:51820")}
	allowedIPs   = map[wgfast.Key][]string{
		wgfast.Key(peerKey.PublicKey().Bytes()):   {"10.2.0.0/16", "fd02::/32"},
		wgfast.Key(silentKey.PublicKey().Bytes()): {"10.2.3.0/24", "fd02:0:3::/48"},
	}
)

const comparedBatch = 8

// compared is a device with its interface and socket in memory.
type compared struct {
	state    func() string // as wg(8) reads it
	fromHost chan []byte
	fromPeer chan [][]byte
	events   chan tun.Event

	mu              sync.Mutex
	portClosed      chan struct{}
	delivered, sent [][]byte
}

func newCompared() *compared {
	return &compared{fromHost: make(chan []byte), fromPeer: make(chan [][]byte), events: make(chan tun.Event)}
}

func startOurs(t *testing.T) *compared {
	t.Helper()
	c := newCompared()
	d := must(wgfast.New(wgfast.Config{Interface: comparedTUN{c}, Bind: comparedBind{c}, Private: wgfast.Key(deviceKey.Bytes())}))
	t.Cleanup(func() { _ = d.Close() })
	for public, prefixes := range allowedIPs {
		if err := d.AddPeer(public, wgfast.Key(presharedKey), peerEndpoint); err != nil {
			t.Fatal(err)
		}
		for _, p := range prefixes {
			d.Allow(public, netip.MustParsePrefix(p))
		}
	}
	if err := d.Up(); err != nil {
		t.Fatal(err)
	}
	c.state = func() string {
		var b strings.Builder
		if err := d.WriteState(&b); err != nil {
			t.Fatal(err)
		}
		return b.String()
	}
	return c
}

func startReference(t *testing.T) *compared {
	t.Helper()
	c := newCompared()
	d := device.NewDevice(comparedTUN{c}, comparedBind{c}, device.NewLogger(device.LogLevelSilent, ""))
	t.Cleanup(d.Close)
	config := fmt.Sprintf("private_key=%x\n", deviceKey.Bytes())
	for public, prefixes := range allowedIPs {
		config += fmt.Sprintf("public_key=%x\npreshared_key=%x\nendpoint=%v\nallowed_ip=%s\n", public[:], presharedKey, peerEndpoint.AddrPort, strings.Join(prefixes, "\nallowed_ip="))
	}
	if err := d.IpcSet(config); err != nil {
		t.Fatal(err)
	}
	// The finalizers of a peer's queues (device/channels.go) would use their channels from outside the
	// synctest bubble, which is fatal. They only return buffers to a pool.
	for public := range allowedIPs {
		queues := reflect.ValueOf(d.LookupPeer(device.NoisePublicKey(public))).Elem().FieldByName("queue")
		for _, name := range []string{"inbound", "outbound"} {
			q := queues.FieldByName(name)
			runtime.SetFinalizer(reflect.NewAt(q.Type().Elem(), q.UnsafePointer()).Interface(), nil)
		}
	}
	if err := d.Up(); err != nil {
		t.Fatal(err)
	}
	c.state = func() string { return must(d.IpcGet()) }
	return c
}

// accepted is the size of all messages that the device has taken as authentic and new.
func (c *compared) accepted() (sum int) {
	for line := range strings.Lines(c.state()) {
		if n, ok := strings.CutPrefix(strings.TrimSpace(line), "rx_bytes="); ok {
			sum += must(strconv.Atoi(n))
		}
	}
	return sum
}

// take returns what the device has written since the last call.
func (c *compared) take() (delivered, sent [][]byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delivered, sent, c.delivered, c.sent = c.delivered, c.sent, nil, nil
	return delivered, sent
}

func (c *compared) keep(list *[][]byte, bufs [][]byte, offset int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, b := range bufs {
		*list = append(*list, bytes.Clone(b[offset:]))
	}
}

type comparedTUN struct{ *compared }

func (c comparedTUN) Read(bufs [][]byte, sizes []int, offset int) (int, error) {
	packet, ok := <-c.fromHost
	if !ok {
		return 0, os.ErrClosed
	}
	sizes[0] = copy(bufs[0][offset:], packet)
	return 1, nil
}

func (c comparedTUN) Write(bufs [][]byte, offset int) (int, error) {
	c.keep(&c.delivered, bufs, offset)
	return len(bufs), nil
}

func (c comparedTUN) Close() error {
	close(c.fromHost)
	close(c.events)
	return nil
}

func (c comparedTUN) Events() <-chan tun.Event { return c.events }
func (comparedTUN) MTU() (int, error)          { return 1420, nil }
func (comparedTUN) Name() (string, error)      { return "test", nil }
func (comparedTUN) File() *os.File             { return nil }
func (comparedTUN) BatchSize() int             { return comparedBatch }

type comparedBind struct{ *compared }

func (c comparedBind) Open(port uint16) ([]conn.ReceiveFunc, uint16, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	closed := make(chan struct{})
	c.portClosed = closed
	return []conn.ReceiveFunc{func(bufs [][]byte, sizes []int, from []conn.Endpoint) (int, error) {
		select {
		case <-closed:
			return 0, net.ErrClosed
		case batch := <-c.fromPeer:
			for i, m := range batch {
				sizes[i], from[i] = copy(bufs[i], m), peerEndpoint
			}
			return len(batch), nil
		}
	}}, port, nil
}

func (c comparedBind) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.portClosed != nil {
		close(c.portClosed)
		c.portClosed = nil
	}
	return nil
}

func (c comparedBind) Send(bufs [][]byte, _ conn.Endpoint) error {
	c.keep(&c.sent, bufs, 0)
	return nil
}

func (comparedBind) ParseEndpoint(string) (conn.Endpoint, error) { return peerEndpoint, nil }
func (comparedBind) SetMark(uint32) error                        { return nil }
func (comparedBind) BatchSize() int                              { return comparedBatch }
