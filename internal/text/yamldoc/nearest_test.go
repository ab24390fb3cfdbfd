package yamldoc

import "testing"

func TestNearestOffersNothingFarFetched(t *testing.T) {
	names := []string{"mtu", "port", "seeds", "announce"}
	for word, want := range map[string]string{
		"mut": "mtu", "MTU": "mtu", "prot": "port", "seed": "seeds", "announces": "announce", "an-nounce": "announce",
		"x": "", "": "", "user": "", "abc": "", "loglevel": "", "type": "", "l-b": "port",
	} {
		if got := Nearest(word, names, map[string]string{"loglevel": "log", "lb": "port"}); got != want {
			t.Errorf("Nearest(%q) = %q, want %q", word, got, want)
		}
	}
}
