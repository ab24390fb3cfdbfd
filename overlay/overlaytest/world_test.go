package overlaytest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

var wide = Options{Link: Link{Delay: 25 * time.Millisecond, Jitter: 10 * time.Millisecond}, Seed: 1}

func TestWorldHealsAfterPartition(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := NewWorld(t, WorldOptions{Gateways: 12, Pairs: 2, Network: wide})
		defer w.Close()
		w.StartAll()
		t.Log("mass start", w.MustConverge(time.Minute))
		w.Partition([]int{0, 1, 2, 3}, []int{4, 5, 6})
		time.Sleep(5 * time.Minute)
		t.Log("parts", w.MustConverge(time.Minute))
		w.Heal()
		t.Log("healed", w.MustConverge(time.Minute))
	})
}

func TestWorldHealsAfterCrashes(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := NewWorld(t, WorldOptions{Gateways: 10, Hidden: 3, Network: wide})
		defer w.Close()
		w.StartAll()
		t.Log("mass start", w.MustConverge(time.Minute))
		for i := 4; i < 9; i++ {
			w.Gateway(i).Crash()
		}
		time.Sleep(time.Minute)
		w.Gateway(4).Restore()
		if err := w.Gateway(5).Enrol(); err != nil {
			t.Fatal(err)
		}
		w.StartAll()
		t.Log("restarted", w.MustConverge(time.Minute))
	})
}

// A gateway behind such a NAT has to introduce itself to each of the others.
func TestAllFindGatewaysBehindASymmetricNAT(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := NewWorld(t, WorldOptions{Gateways: 36, Hidden: 1, NAT: NATOptions{Symmetric: true}, Network: wide})
		defer w.Close()
		for i := range 35 {
			w.Gateway(i).mustStart()
		}
		// Until gossip has sent the records of a mass start, it may leave a new one to anti-entropy, which takes up to 15 s.
		time.Sleep(20 * time.Second)
		w.Gateway(35).mustStart()
		t.Log("joined", w.MustConverge(5*time.Second))
		time.Sleep(10 * time.Second) // until they ask at their usual pace
		// The router gives it other ports, and nobody finds it at the old ones.
		w.Gateway(35).RestartNAT()
		time.Sleep(10 * time.Second)
		t.Log("new ports", w.MustConverge(10*time.Second))
	})
}

func TestLiarsChangeNothingForOthers(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for _, lie := range Lies {
		t.Run(string(lie), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := NewWorld(t, WorldOptions{Gateways: 8, Pairs: 1, Network: wide})
				defer w.Close()
				w.StartAll()
				w.MustConverge(time.Minute)
				w.Lie(3, lie)
				time.Sleep(time.Minute)
				w.Honest(3)
				w.Gateway(5).Crash()
				time.Sleep(5 * time.Second)
				w.StartAll()
				t.Log("converged", w.MustConverge(time.Minute))
			})
		})
	}
}

func TestHostileMemberlistDelaysViewsOnly(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for _, h := range []Hostility{HostileSilent, HostileDeaths, HostileNoise} {
		t.Run(string(h), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := NewWorld(t, WorldOptions{Gateways: 10, Network: wide})
				defer w.Close()
				w.SetHostility(h)
				w.StartAll()
				t.Log("mass start", w.MustConverge(time.Minute))
				w.Partition([]int{1, 2, 3})
				time.Sleep(3 * time.Minute)
				w.Heal()
				t.Log("healed", w.MustConverge(time.Minute))
			})
		})
	}
}

func TestDataFlowsOverModelAndWireGuard(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for _, c := range []Carrier{Model, WireGuard} {
		t.Run(string(c), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := NewWorld(t, WorldOptions{Gateways: 5, Pairs: 1, Carrier: c, Network: wide})
				defer w.Close()
				w.StartAll()
				w.MustConverge(time.Minute)
				time.Sleep(10 * time.Second)
				before := w.Arrived()
				time.Sleep(10 * time.Second)
				if got := w.Arrived() - before; got < 45 {
					t.Errorf("%d packets arrived in 10 s, want nearly 10 for each of 3 gateways, twice", got)
				}
				w.Gateway(2).Crash()
				time.Sleep(time.Minute)
				w.StartAll()
				w.MustConverge(time.Minute)
				time.Sleep(time.Minute) // rules watch
			})
		})
	}
}
