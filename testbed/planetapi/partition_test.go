package planetapi

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/planet"
)

func TestPartitionsDropExactlyThePacketsThatCrossThemInTheirDirection(t *testing.T) {
	names := []string{"a", "b", "c", "d"} // of the sites, and of the pods
	sites := []Site{{Name: "a"}, {Name: "b"}, {Name: "c"}, {Name: "d"}}
	for seed := range uint64(100) {
		random := rand.New(rand.NewPCG(seed, 0))
		spec := Spec{Sites: sites}
		dropped := map[planet.Pair]bool{}
		for range 1 + random.IntN(3) {
			first := random.IntN(3)
			inside := names[first : first+1+random.IntN(2)]
			direction := []Direction{"", Ingress, Egress}[random.IntN(3)]
			spec.Partitions = append(spec.Partitions, Partition{Sites: inside, Direction: direction}, Partition{Pods: inside, Direction: direction})
			for _, a := range inside {
				for _, b := range slices.DeleteFunc(slices.Clone(names), func(b string) bool { return slices.Contains(inside, b) }) {
					out, in := planet.Pair{From: a, To: b}, planet.Pair{From: b, To: a}
					dropped[out] = dropped[out] || direction != Ingress
					dropped[in] = dropped[in] || direction != Egress
				}
			}
		}
		n, _, err := spec.Compile()
		if err != nil {
			t.Fatal(err)
		}
		for _, from := range names {
			for _, to := range names {
				pair := planet.Pair{From: from, To: to}
				if sites, pods := n.At(0)[pair].Loss == 1, !n.Side(from, 0).Reaches(n.Side(to, 0)); sites != dropped[pair] || pods != dropped[pair] {
					t.Errorf("%+v: %v is dropped between sites: %t, between pods: %t", spec.Partitions, pair, sites, pods)
				}
			}
		}
	}
	_, _, err := Spec{Sites: sites, Partitions: []Partition{{Sites: names[:1], Direction: "in"}}}.Compile()
	if err == nil || !strings.Contains(err.Error(), "spec.partitions[0].direction") {
		t.Errorf("an unknown direction gives %v", err)
	}
}
