package semver

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func TestParseReadsTheVersionsOfPrograms(t *testing.T) {
	for text, want := range map[string]Version{
		"1.37":                   {1, 37, 0, ""},
		"v1.38.0-rc.1+x":         {1, 38, 0, "rc.1"},
		"1.6.20~ds1-1":           {1, 6, 20, ""},
		"4.9rc1":                 {4, 9, 0, ""},
		"":                       {},
		"5":                      {},
		"5.-3":                   {},
		"1.99999999999999999999": {},
	} {
		if got, ok := Parse(text); got != want || ok != (want != Version{}) {
			t.Errorf("Parse(%q) = %v, %v, want %v", text, got, ok, want)
		}
	}
}

func TestRandomVersionsKeepTheirValueAndOrder(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		a := Version{random.IntN(2), random.IntN(12), random.IntN(12), "rc.1"}
		b := Version{random.IntN(2), random.IntN(12), random.IntN(12), ""}
		if got, _ := Parse(a.Tag()); got != a {
			t.Fatalf("Parse(%q) = %v", a.Tag(), got)
		}
		want := slices.Compare([]int{a.Major, a.Minor, a.Patch}, []int{b.Major, b.Minor, b.Patch})
		if got := a.Compare(b); got != want {
			t.Fatalf("%v compared with %v = %d, want %d", a, b, got, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("v1.38.0-rc.1+x")
	f.Fuzz(func(t *testing.T, text string) {
		v, _ := Parse(text)
		if again, ok := Parse(v.String()); !ok || again != v {
			t.Errorf("%q: %v, then %v", text, v, again)
		}
	})
}
