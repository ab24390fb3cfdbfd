package check

import (
	"encoding/json"
	"slices"
	"testing"
)

func TestEachCheckIsCompleteAndHasItsOwnName(t *testing.T) {
	for _, c := range slices.Concat(Preflight.checks, Status.checks) {
		if c.name == "" || c.cause == "" || c.fix == "" {
			t.Errorf("check %q needs a name, a cause and a fix", c)
		}
		var read Check
		if err := json.Unmarshal([]byte(`"`+c.name+`"`), &read); err != nil || read != c {
			t.Errorf("the name %v leads to another check; error %v", c, err)
		}
	}
}
