package overlaytest

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/aesgcm"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// bestCipher is the cipher between two gateways with the default settings on this CPU.
func bestCipher() core.Cipher {
	if aesgcm.Available() {
		return core.CipherAES256GCM
	}
	return core.CipherChaCha20Poly1305
}

// encrypts is the condition that two gateways both send with a cipher.
func (w *pathWorld) encrypts(i, j int, cipher core.Cipher) func() bool {
	return func() bool { return w.peer(i, j).Cipher == cipher && w.peer(j, i).Cipher == cipher }
}

func (w *pathWorld) namesAESFilter(i int) bool {
	namesFilter := func(f core.Finding) bool { return f.Note && strings.Contains(f.Cause, "a filter drops AES") }
	return slices.ContainsFunc(w.Gateway(i).mesh.Status().Findings, namesFilter)
}

func TestCipherFollowsTheSettingOfEachRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var plain atomic.Bool
		w := &pathWorld{t: t}
		w.World = NewWorld(t, WorldOptions{
			Gateways: 3, Carrier: Model, Network: Options{Link: shortLink, Seed: 1},
			Configure: func(g *Gateway, c *core.Config) {
				if g.Index == 2 && plain.Load() {
					c.Cipher = core.CipherChaCha20Poly1305
				}
			},
		})
		defer w.Close()
		w.StartAll()
		w.MustConverge(time.Minute)
		for run, want := range []core.Cipher{core.CipherChaCha20Poly1305, bestCipher()} {
			plain.Store(run == 0)
			if err := w.Gateway(2).Stop(); err != nil {
				t.Fatal(err)
			}
			if err := w.Gateway(2).Start(); err != nil {
				t.Fatal(err)
			}
			w.await(10*time.Second, string(want), w.encrypts(1, 2, want))
			w.holds(10*time.Second, "the best cipher between the others", w.encrypts(0, 1, bestCipher()))
			w.allArrive(5)
			if n := w.Gateway(2).Mesh().Status().Counters["datapath.authentication"]; n != 0 {
				t.Errorf("%s: %d messages came under a cipher that the gateway lacks", want, n)
			}
		}
	})
}

func TestPairKeepsAESAfterAFilterHasDroppedAllOfWireGuard(t *testing.T) {
	t.Parallel()
	inPathWorld(t, 3, func(_ *testing.T, w *pathWorld) {
		w.holds(time.Second, "the best cipher", w.encrypts(1, 2, bestCipher()))
		w.filter.Store(&filter{[]byte{1, 2, 3, 4, udp.TypeTransportAES}, [][2]int{{1, 2}, {2, 1}}, 0})
		time.Sleep(20 * time.Second) // virtual
		w.filter.Store(&filter{})
		w.await(10*time.Minute, "the direct path", w.uses(false, core.PathDirect))
		w.holds(time.Second, "the best cipher", w.encrypts(1, 2, bestCipher()))
	})
}

func TestFilterThatDropsOnlyAESMakesThePairUseChaCha20(t *testing.T) {
	t.Parallel()
	both := [][2]int{{1, 2}, {2, 1}}
	for name, pairs := range map[string][][2]int{"both directions": both, "one direction": both[:1], "the other direction": both[1:]} {
		t.Run(name, func(t *testing.T) {
			inPathWorld(t, 3, func(_ *testing.T, w *pathWorld) {
				w.holds(time.Second, "the best cipher", w.encrypts(1, 2, bestCipher()))
				w.filter.Store(&filter{[]byte{udp.TypeTransportAES}, pairs, 0})
				w.await(18*time.Second, "ChaCha20", w.encrypts(1, 2, core.CipherChaCha20Poly1305))
				time.Sleep(6 * time.Second) // virtual
				w.allArrive(150)
				for i, want := range []bool{false, bestCipher() == core.CipherAES256GCM, bestCipher() == core.CipherAES256GCM} {
					if got := w.namesAESFilter(i); got != want {
						w.t.Errorf("gateway %d names the filter: %v, want %v", i, got, want)
					}
				}
				w.holds(time.Second, "the direct path", w.uses(false, core.PathDirect))
				w.holds(time.Second, "the best cipher with the other peer", w.encrypts(0, 1, bestCipher()))
			})
		})
	}
}

// A gateway notices a filter by itself only after 12 s of lost traffic.
func TestDoctorFindsAFilterBeforeTheGatewayDoes(t *testing.T) {
	t.Parallel()
	both := [][2]int{{1, 2}, {2, 1}}
	for name, c := range map[string]struct {
		filter
		dropsAES, dropsWireGuard bool
	}{
		"no filter":            {},
		"AES":                  {filter: filter{[]byte{udp.TypeTransportAES}, both, 0}, dropsAES: aesgcm.Available()},
		"AES towards the host": {filter: filter{[]byte{udp.TypeTransportAES}, both[1:], 0}, dropsAES: aesgcm.Available()},
		"all of WireGuard":     {filter: filter{[]byte{1, 2, 3, 4, udp.TypeTransportAES}, both, 0}, dropsWireGuard: true},
	} {
		t.Run(name, func(t *testing.T) {
			inPathWorld(t, 3, func(t *testing.T, w *pathWorld) {
				w.filter.Store(&c.filter)
				w.Gateway(1).mesh.Diagnose(t.Context())
				if here, there := w.namesAESFilter(1), w.namesAESFilter(2); here != c.dropsAES || there != c.dropsAES {
					t.Errorf("the gateways name a filter of AES: %v and %v, want %v", here, there, c.dropsAES)
				}
				if got := w.warns(1, "WireGuard packets"); got != c.dropsWireGuard {
					t.Errorf("the gateway warns of a filter of WireGuard: %v, want %v", got, c.dropsWireGuard)
				}
				if !c.dropsWireGuard {
					w.allArrive(5)
				}
			})
		})
	}
}

// Sparse traffic often misses a keepalive, and each miss starts a test for filters.
func TestRandomLossIsNoFilterOfAES(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := NewWorld(t, WorldOptions{Gateways: 2, Carrier: WireGuard, Quiet: true, Network: wide})
		defer w.Close()
		w.StartAll()
		w.MustConverge(time.Minute)
		lossy := Link{Delay: wide.Delay, Loss: 0.25}
		w.SetLink(0, 1, lossy)
		w.SetLink(1, 0, lossy)
		for number := range uint16(200) {
			w.Send(0, 1, 1+number)
			time.Sleep(15 * time.Second) // virtual
		}
		if got := w.Gateway(0).mesh.Status().Peers[0].Cipher; got != bestCipher() {
			t.Errorf("the pair uses %s", got)
		}
	})
}
