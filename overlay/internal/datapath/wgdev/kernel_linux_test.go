package wgdev

import (
	"log/slog"
	"net"
	"slices"
	"sync"
	"testing"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// fakeKernel keeps peers and allowed IPs as the kernel's WireGuard does, so that the
// driver is tested on hosts without the module.
type fakeKernel struct {
	mu    sync.Mutex // guards peers
	peers []wgtypes.Peer
}

func (k *fakeKernel) Close() error { return nil }

func (k *fakeKernel) Device(string) (*wgtypes.Device, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	peers := slices.Clone(k.peers)
	for i := range peers {
		peers[i].AllowedIPs = slices.Clone(peers[i].AllowedIPs)
	}
	return &wgtypes.Device{Peers: peers}, nil
}

func (k *fakeKernel) ConfigureDevice(_ string, c wgtypes.Config) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, step := range c.Peers {
		at := slices.IndexFunc(k.peers, func(p wgtypes.Peer) bool { return p.PublicKey == step.PublicKey })
		switch {
		case at < 0 && (step.Remove || step.UpdateOnly):
			continue
		case at < 0:
			at, k.peers = len(k.peers), append(k.peers, wgtypes.Peer{PublicKey: step.PublicKey})
		case step.Remove:
			k.peers = slices.Delete(k.peers, at, at+1)
			continue
		}
		if step.Endpoint != nil {
			k.peers[at].Endpoint = step.Endpoint
		}
		for _, prefix := range step.AllowedIPs {
			for i := range k.peers {
				k.peers[i].AllowedIPs = slices.DeleteFunc(k.peers[i].AllowedIPs, func(n net.IPNet) bool { return n.String() == prefix.String() })
			}
			k.peers[at].AllowedIPs = append(k.peers[at].AllowedIPs, prefix)
		}
	}
	return nil
}

func mustFakeKernel(t *testing.T) *kernel {
	t.Helper()
	c := Config{Name: "pm0", Bind: newHub().bind(testID(1)), PrivateKey: testKey(1), EndpointText: endpointText, Logger: slog.New(slog.DiscardHandler)}
	d, err := newKernel(c, new(fakeKernel), DefaultMTU, false)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { closeDevice(t, d) })
	return d
}

func TestKernelDriverKeepsTheContract(t *testing.T) {
	contract(t, func(t *testing.T) Device { return mustFakeKernel(t) })
}

// Other goroutines read the published table without a lock.
func TestKernelDriverNeverChangesAPublishedTable(t *testing.T) {
	d := mustFakeKernel(t)
	mustApply(t, d, addPeer(2, "10.2.0.0/16"))
	published := d.table.Load()
	mustApply(t, d, addPeer(3, "10.3.0.0/16"))
	if got := published.list(); len(got) != 1 {
		t.Errorf("the earlier table has peers %v, want one", got)
	}
}
