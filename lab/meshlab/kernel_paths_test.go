//go:build kernel && linux

package meshlab_test

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

var inKernel = []string{"--datapath", "kernel"}

func newKernelInternet(t *testing.T, sites ...meshlab.Site) (context.Context, internet) {
	t.Helper()
	ctx := within(t, testLimit)
	return ctx, newInternet(ctx, t, os.Getenv("MESHD"), sites...)
}

func TestKernelGoesThroughRelaysAndTLS(t *testing.T) {
	ctx, w := newKernelInternet(t,
		meshlab.Site{Name: "one", Relays: true, Args: inKernel}, meshlab.Site{Name: "two", Relays: true, Args: inKernel},
		meshlab.Site{Name: "a", NATs: meshlab.Symmetric, Args: inKernel}, meshlab.Site{Name: "b", NATs: meshlab.Home, NoUDP: true, Args: inKernel})
	w.copies(ctx, "b", "one")
	w.copies(ctx, "a", "b")
	relay, err := w.Relay(ctx, "a", "b")
	w.must(err)
	w.must(w.Kill(relay))
	w.copies(ctx, "a", "b")
}

func TestKernelMeasuresALowPathMTU(t *testing.T) {
	ctx, w := newKernelInternet(t, meshlab.Site{Name: "a", Args: inKernel}, meshlab.Site{Name: "b", Link: lowMTU, Args: inKernel})
	w.copies(ctx, "a", "b")
	w.copiesOverIPv6(ctx, "a")
	// The kernel answers to where the last packet came from, also a short one.
	_, err := w.World().Host("a").Ping(ctx, w.World().Host("b").Addr())
	w.must(err)
	w.must(w.World().Host("gw-a").Do(func() error {
		client, err := wgctrl.New()
		if err != nil {
			return err
		}
		defer client.Close()
		device, err := client.Device("pm0")
		if err == nil && !device.Peers[0].Endpoint.IP.IsLoopback() {
			t.Errorf("the kernel sends to %v, past the hop", device.Peers[0].Endpoint)
		}
		return err
	}))
}

// The prefix of a pair moves at a gateway with our own device, a, and at one with the kernel's, c.
func TestKernelPairHandsOver(t *testing.T) {
	testwait.Timed(t)
	ctx, w := newKernelInternet(t, meshlab.Site{Name: "a"}, meshlab.Site{Name: "b", Pair: true, Args: inKernel}, meshlab.Site{Name: "c", Args: inKernel})
	transfer, err := w.World().StartCopy(ctx, netlab.CopyOptions{From: "c", To: "b", Rate: 100_000})
	w.must(err)
	drained := w.drains(ctx)
	w.must(transfer.Await(ctx, 200_000))

	// The other one loses its power.
	w.must(w.Run(ctx, drained, inKernel...))
	other, err := w.ActiveGateway(ctx, "b")
	w.must(err)
	w.must(w.Shell(ctx, other, "ip link set wan0 down; ip link set lan0 down"))
	w.must(w.Kill(other))
	w.must(transfer.Await(ctx, 200_000))
	_, err = transfer.Finish()
	w.must(err)
	w.copies(ctx, "a", "b")
}

// Sessions are renewed after two minutes: that with another kernel, and that with our own device.
func TestKernelRenewsKeysUnderLoad(t *testing.T) {
	testwait.Timed(t)
	ctx, w := newKernelInternet(t, meshlab.Site{Name: "a", Args: inKernel}, meshlab.Site{Name: "b"}, meshlab.Site{Name: "c", Args: inKernel})
	w.losesNothing(ctx, "new keys", func() {
		began, transfers := time.Now(), make(map[string]*netlab.Copy)
		for _, to := range []string{"b", "c"} {
			var err error
			transfers[to], err = w.World().StartCopy(ctx, netlab.CopyOptions{From: "a", To: to, Rate: 200_000})
			w.must(err)
		}
		for to, transfer := range transfers {
			for renewed := false; !renewed; {
				peer, err := w.Peer(ctx, "a", to)
				w.must(err)
				renewed = peer.LastHandshake.Sub(began) > time.Minute
				w.must(transfer.Await(ctx, 1_000_000))
			}
			_, err := transfer.Finish()
			w.must(err)
		}
	})
	w.postQuantum(ctx, "a", "b")
	w.postQuantum(ctx, "a", "c")
}

func TestKernelSharesAMeshWithTheRelease(t *testing.T) {
	ctx, w := newKernelInternet(t, meshlab.Site{Name: "a", Args: inKernel}, meshlab.Site{Name: "b"}, meshlab.Site{Name: "c"})
	w.must(w.Stop(ctx, "gw-b"))
	w.must(w.RunProgram(ctx, "gw-b", os.Getenv("MESHD_RELEASED")))
	_, _, err := w.WaitFull(ctx, netlab.PingOptions{}, nil)
	w.must(err)
	w.copies(ctx, "a", "b")

	// The release accepts an organisation, with a policy and after new keys.
	w.must(w.Destroy(ctx, "gw-c"))
	w.must(w.Shell(ctx, "gw-a", os.Getenv("MESHD")+" remove c --yes"))
	ticket, err := w.Meshd(ctx, "gw-a", "ticket", "--org", "third", "--site-prefix", "c", "--prefix", "10.0.3.0/24")
	w.must(err)
	_, err = w.Meshd(ctx, "gw-c", "join", "--state", "state", "--site", "c", "--prefix", "10.0.3.0/24", ticket)
	w.must(err)
	w.must(w.Run(ctx, "gw-c"))
	for _, issuer := range []string{"gw-a", "gw-c"} {
		w.must(w.Shell(ctx, issuer, ""+os.Getenv("MESHD")+" export | "+
			"sed 's/^default:.*/default: allow/; s|^imports:.*|imports: [10.0.0.0/8]|' | "+os.Getenv("MESHD")+" apply -"))
	}
	w.must(w.Shell(ctx, "gw-c", "echo deny from any to any udp >p; "+os.Getenv("MESHD")+" policy set p --yes && "+os.Getenv("MESHD")+" rotate gateway --yes"))
	_, _, err = w.WaitFull(ctx, netlab.PingOptions{}, nil)
	w.must(err)
	w.copies(ctx, "b", "c")
}

func TestKernelKeepsItsPolicyOverNewKeys(t *testing.T) {
	ctx, w := newKernelInternet(t, meshlab.Site{Name: "b", Args: inKernel}, meshlab.Site{Name: "a", Args: inKernel})
	w.must(w.SetACL(ctx, "b", "# one port", 4711))
	_, err := w.RollOver(ctx, "a", "b")
	w.must(err)
	if _, err := w.World().Host("a").Dial(within(t, 2*time.Second), "tcp", "10.0.1.9:4711"); !errors.Is(err, os.ErrDeadlineExceeded) && !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a port that is denied: %v", err)
	}
}

func TestKernelIsImpairedUntilMeshdIsKilled(t *testing.T) {
	ctx, w := newKernelInternet(t, meshlab.ImpairableSites([]string{"a", "b"}, inKernel...)...)
	w.impairs(ctx)
	w.must(w.Kill("gw-a"))
	w.arrive(ctx, 10, 0)
	w.must(w.Shell(ctx, "gw-a", "! { ip link; nft list tables; } | grep pmimp"))
}
