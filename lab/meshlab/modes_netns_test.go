//go:build integration

package meshlab_test

import (
	"fmt"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// This machine's kernel may have no WireGuard: TestKernelForwardsToEachDatapath covers that data path in QEMU.
func TestUserspaceDatapathsForwardPackets(t *testing.T) {
	t.Parallel()
	meshOfDatapaths(t, meshd, map[core.Datapath][]core.Datapath{
		defaultDatapath:          {core.DatapathUserspace},
		core.DatapathUserspace:   {core.DatapathUserspace},
		core.DatapathWireGuardGo: {core.DatapathWireGuardGo},
		core.DatapathAuto:        {core.DatapathKernel, core.DatapathUserspace},
	})
}

// A gateway with a TUN device reaches one of every other kind of device.
func TestEveryKindOfDeviceJoinsAMesh(t *testing.T) {
	t.Parallel()
	ctx := within(t, testLimit)
	lab, err := meshlab.StartInternet(ctx, meshd,
		meshlab.Site{Name: "tun", Config: "device: tun\n"},
		meshlab.Site{Name: "stack", Config: "device: netstack\n", Args: []string{"--datapath", "userspace"}},
		meshlab.Site{Name: "stackgo", Config: "device: netstack\n", Args: []string{"--datapath", "wireguard-go"}},
		meshlab.Site{Name: "none", Config: "device: none\n", Args: []string{"--datapath", "userspace"}})
	w := internet{lab, t}
	w.must(err)
	defer func() {
		if t.Failed() {
			t.Log(w.Logs())
		}
		w.must(w.Close())
	}()
	w.must(w.Found(ctx))
	w.must(w.RunAll(ctx))
	for _, site := range w.Sites[1:] {
		testwait.Until(w.t, func() error {
			peer, err := w.Peer(ctx, "tun", site.Name)
			switch {
			case err != nil:
				return err
			case peer.State != core.PeerUp:
				return fmt.Errorf("peer %s is %s", site.Name, peer.State)
			case site.Name == "none": // control plane only
				return nil
			}
			_, err = w.World().Host("gw-tun").Ping(ctx, peer.Overlay)
			return err
		})
	}
}
