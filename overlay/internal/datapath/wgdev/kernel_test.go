//go:build kernel && linux

package wgdev

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"sync"
	"testing"

	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// These tests need a kernel with WireGuard, and root: `make kernel` runs them on that of the
// distribution.

func openKernelDevice(t *testing.T) KernelDevice {
	t.Helper()
	c := tunKernelConfig()
	d, err := OpenKernel(c, KernelConfig{Owner: "one"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { closeDevice(t, d) })
	return d
}

func tunKernelConfig() Config {
	return Config{Kind: meshtypes.DeviceTUN, Name: "pm0", Bind: newHub().bind(testID(1)), PrivateKey: testKey(1), EndpointText: endpointText}
}

func TestKernelKeepsTheContract(t *testing.T) {
	contract(t, func(t *testing.T) Device { return openKernelDevice(t) })
	if _, err := os.Stat("/sys/class/net/pm0"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the interface is still there: %v", err)
	}
}

// abandon does what kill -9 does.
func abandon(d KernelDevice) {
	k := d.(*kernel)
	k.once.Do(func() {
		close(k.closing)
		k.running.Wait()
		close(k.done)
	})
}

func TestKernelInterfaceIsTakenOverAfterACrash(t *testing.T) {
	first := openKernelDevice(t)
	mustApply(t, first, addPeer(2, "10.2.0.0/16", "10.20.0.0/16"), addPeer(3, "10.3.0.0/16"))
	port := first.ListenPort()
	abandon(first)

	if d, err := OpenKernel(tunKernelConfig(), KernelConfig{Owner: "two"}); !errors.Is(err, os.ErrExist) {
		t.Errorf("another gateway: got %v, %v, want %v", d, err, os.ErrExist)
	}
	second := openKernelDevice(t)
	if second.ListenPort() != port {
		t.Errorf("port %d, want that of the run before, %d", second.ListenPort(), port)
	}
	if left := second.Stats(); len(left) != 2 {
		t.Errorf("%d peers are left, want 2", len(left))
	}
	mustApply(t, second, addPeer(2, "10.2.0.0/16"))
	want := []Peer{{testID(2), publicKey(2), []netip.Prefix{netip.MustParsePrefix("10.2.0.0/16")}}}
	if got := second.Peers(); len(got) != 1 || !slices.Equal(got[0].Allowed, want[0].Allowed) {
		t.Errorf("peers %v, want %v", got, want)
	}
	if left := second.Stats(); len(left) != 1 {
		t.Errorf("%d peers after the first changes, want 1", len(left))
	}
}

// Whoever looks, a prefix has an owner at every moment of a move, and those beside one that is
// taken away keep theirs.
func TestKernelPrefixesAlwaysHaveAnOwner(t *testing.T) {
	d := openKernelDevice(t)
	mustApply(t, d, addPeer(2, "10.2.0.0/16", "10.20.0.0/16"), addPeer(3))
	client, err := wgctrl.New()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = client.Close() }()
	stop := make(chan struct{})
	var looks int
	var looking sync.WaitGroup
	looking.Go(func() {
		for {
			select {
			case <-stop:
				return
			default:
			}
			device, err := client.Device("pm0")
			if err != nil {
				t.Error(err)
				return
			}
			var owned []netip.Prefix
			for _, p := range device.Peers {
				owned = append(owned, prefixesOf(p)...)
			}
			for _, p := range []string{"10.2.0.0/16", "10.20.0.0/16"} {
				if !slices.Contains(owned, netip.MustParsePrefix(p)) {
					t.Errorf("%s has no owner", p)
					return
				}
			}
			looks++
		}
	})
	third := netip.MustParsePrefix("10.30.0.0/16")
	for range 20 {
		for _, n := range []byte{3, 2} {
			mustApply(t, d, addPeer(n, "10.2.0.0/16", "10.30.0.0/16"))
			mustApply(t, d, engine.Changes{{Op: engine.RemovePrefix, Peer: testID(n), Key: publicKey(n), Prefix: third}})
		}
	}
	close(stop)
	looking.Wait()
	if looks < 3 {
		t.Errorf("only %d looks", looks)
	}
}

// The kernel moves an endpoint to wherever an authentic packet comes from, also one that somebody
// has recorded and sends first.
func TestKernelEndpointIsPutBackToTheProvenPath(t *testing.T) {
	d := openKernelDevice(t)
	mustApply(t, d, addPeer(2, "10.2.0.0/16"))
	client, err := wgctrl.New()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = client.Close() }()
	elsewhere := &net.UDPAddr{IP: net.IPv4(203, 0, 113, 9), Port: 99}
	moved := wgtypes.Config{Peers: []wgtypes.PeerConfig{{PublicKey: wgtypes.Key(publicKey(2)), UpdateOnly: true, Endpoint: elsewhere}}}
	if err := client.ConfigureDevice("pm0", moved); err != nil {
		t.Fatal(err)
	}
	testwait.True(t, "the endpoint is that of the path", func() bool {
		device, err := client.Device("pm0")
		if err != nil {
			t.Fatal(err)
		}
		return device.Peers[0].Endpoint.String() == "192.0.2.2:51820"
	})
}

func TestKernelDeviceEndsWithItsInterface(t *testing.T) {
	d := openKernelDevice(t)
	if out, err := exec.Command("ip", "link", "del", "pm0").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	within(t, "end of the device", func() { <-d.Done() })
	if d.Err() == nil {
		t.Error("no reason given")
	}
}
