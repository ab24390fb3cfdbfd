package lpm

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
)

// randomPrefix draws from few addresses, so that prefixes repeat and nest.
func randomPrefix(random *rand.Rand) netip.Prefix {
	second := byte(random.IntN(4) << 6)
	third := byte(random.IntN(4) << 6)
	addr := netip.AddrFrom4([4]byte{10, second, third})
	if random.IntN(2) == 0 {
		addr = netip.AddrFrom16([16]byte{0xfd, second, third})
	}
	return netip.PrefixFrom(addr, random.IntN(25)).Masked()
}

func TestTableAndSetAgreeWithALinearSearch(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	model := map[netip.Prefix]int{}
	var table Table[int]
	set := new(Set)
	for step := range 2000 {
		prefix := randomPrefix(random)
		earlier := set
		earlierSize := len(model)
		if step%4 == 3 {
			model[prefix] = step
			table.Insert(prefix, step)
			set = set.InsertPersist(prefix)
		} else {
			delete(model, prefix)
			table.Delete(prefix)
			set = set.DeletePersist(prefix)
		}
		if got := maps.Collect(table.All()); !maps.Equal(got, model) {
			t.Fatalf("step %d: the table has %v, want %v", step, got, model)
		}
		if got := len(slices.Collect(earlier.All())); got != earlierSize {
			t.Fatalf("step %d: the earlier set has %d prefixes, want %d", step, got, earlierSize)
		}
		if got, want := set.Equal(earlier), len(model) == earlierSize; got != want {
			t.Fatalf("step %d: Equal = %v, want %v", step, got, want)
		}
		checkLookups(t, &table, set, model, randomPrefix(random))
	}
}

func checkLookups(t *testing.T, table *Table[int], set *Set, model map[netip.Prefix]int, query netip.Prefix) {
	t.Helper()
	var longestForAddr, longestForPrefix netip.Prefix
	var subnets []netip.Prefix
	supernets := map[netip.Prefix]int{}
	for _, prefix := range slices.SortedFunc(maps.Keys(model), netip.Prefix.Compare) {
		if prefix.Contains(query.Addr()) {
			longestForAddr = prefix
		}
		if prefix.Overlaps(query) && prefix.Bits() <= query.Bits() {
			longestForPrefix = prefix
			supernets[prefix] = model[prefix]
		}
		if prefix.Overlaps(query) && prefix.Bits() >= query.Bits() {
			subnets = append(subnets, prefix)
		}
	}
	if got, found := table.Lookup(query.Addr()); got != model[longestForAddr] || found != set.Contains(query.Addr()) {
		t.Errorf("Lookup(%v) = %d, %v; want the value of %v", query.Addr(), got, found, longestForAddr)
	}
	if got, _, found := table.LookupPrefix(query); got != longestForPrefix || found != set.ContainsPrefix(query) {
		t.Errorf("LookupPrefix(%v) = %v, %v; want %v", query, got, found, longestForPrefix)
	}
	if got := maps.Collect(table.Supernets(query)); !maps.Equal(got, supernets) {
		t.Errorf("Supernets(%v) = %v, want %v", query, got, supernets)
	}
	if got := slices.Collect(set.Subnets(query)); !slices.Equal(got, subnets) {
		t.Errorf("Subnets(%v) = %v, want %v", query, got, subnets)
	}
	if got, want := set.OverlapsPrefix(query), len(subnets)+len(supernets) > 0; got != want {
		t.Errorf("OverlapsPrefix(%v) = %v, want %v", query, got, want)
	}
}

// The data path looks addresses up for its packets.
func TestLookupsDoNotAllocate(t *testing.T) {
	var table Table[[32]byte]
	prefix := netip.MustParsePrefix("10.0.0.0/8")
	table.Insert(prefix, [32]byte{1})
	allocations := testing.AllocsPerRun(100, func() {
		table.Lookup(prefix.Addr())
		table.LookupPrefix(prefix)
	})
	if allocations != 0 {
		t.Errorf("two lookups made %v allocations", allocations)
	}
}
