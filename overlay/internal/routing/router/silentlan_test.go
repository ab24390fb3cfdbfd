package router

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// In any history, only a LAN that is silent and hears another subnet is a fault, and an answer ends every finding.
func TestSilenceAloneIsNoFaultOfALAN(t *testing.T) {
	t.Parallel()
	lan := hostnet.Interface{Name: "lan0", Addresses: []hostnet.Address{{Prefix: netip.MustParsePrefix("192.168.1.1/24")}}}
	const phase = 2 * lanOverheard
	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 0))
		var e lanEvidence
		now := time.Unix(0, 0)
		for range 20 {
			hostsAnswer, demand, foreign := random.IntN(2) == 0, random.IntN(2) == 0, random.IntN(2) == 0
			for range phase / lanSample {
				now = now.Add(lanSample)
				if foreign {
					e.recordSenders(lan, []netip.Addr{netip.MustParseAddr("10.9.9.3")}, now)
				}
				missing := hostnet.Neighbour{Interface: lan.Name, Failed: true, Used: time.Hour}
				if demand {
					missing.Used = 0
				}
				if e.wantsTest(lan.Name, []hostnet.Neighbour{missing}, now) {
					e.recordTest(!hostsAnswer, now)
				}
			}
			found := e.findings(lan.Name, now)
			isFault := len(found) > 0 && !found[0].Note
			switch {
			case hostsAnswer && len(found) > 0, !demand && !foreign && len(found) > 0, !foreign && isFault:
				t.Fatalf("seed %d: false alarm %v", seed, found)
			case !hostsAnswer && demand && (len(found) == 0 || isFault != foreign):
				t.Fatalf("seed %d: %v for a silent LAN, with another subnet: %v", seed, found, foreign)
			}
		}
	}
}
