// Package simulated shows how to test code that uses a mesh. Package overlaytest runs real gateways over an in-memory
// network, and testing/synctest runs them in virtual time: no sockets, no privileges, and no waiting.
package simulated

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// peersUp stands for the code under test.
func peersUp(mesh *overlay.Mesh) (n int) {
	for _, peer := range mesh.Status().Peers {
		if peer.State == overlay.PeerUp {
			n++
		}
	}
	return n
}

func TestMeshRecoversFromAPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		world := overlaytest.NewWorld(t, overlaytest.WorldOptions{Gateways: 5})
		defer world.Close()
		expect := func(when string, want int) {
			t.Helper()
			if got := peersUp(world.Gateway(0).Mesh()); got != want {
				t.Errorf("%s: %d peers are up, want %d", when, got, want)
			}
		}

		world.StartAll()
		world.MustConverge(time.Minute)
		expect("after the start", 4)

		world.Partition([]int{0, 1}) // from the other three
		time.Sleep(2 * time.Minute)  // virtual time
		expect("during the partition", 1)

		world.Heal()
		world.MustConverge(time.Minute)
		expect("after the partition", 4)
	})
}
