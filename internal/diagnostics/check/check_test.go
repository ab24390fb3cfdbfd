package check

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"
)

func TestEachCheckIsCompleteAndHasItsOwnName(t *testing.T) {
	validName := regexp.MustCompile(`^[a-z][a-z0-9-]*$`)
	for _, c := range declared {
		if !validName.MatchString(c.name) || c.cause == "" || c.fix == "" {
			t.Errorf("check %q needs a name in lower case, a cause and a fix", c)
		}
		if c.effect != NoEffect && effectTexts[c.effect] == "" {
			t.Errorf("the effect of %v has no text", c)
		}
		var read Check
		if err := json.Unmarshal([]byte(`"`+c.name+`"`), &read); err != nil || read != c {
			t.Errorf("the name %v leads to another check; error %v", c, err)
		}
	}
}

func TestCheckOfAnotherReleaseKeepsAPrintableNameAndHasNoEffect(t *testing.T) {
	for name, want := range map[string]string{
		"of-a-later-release":     "of-a-later-release",
		"lan\x1b[2J":             "lan?[2J",
		strings.Repeat("x", 100): strings.Repeat("x", maxName),
	} {
		c := PolicyMissing
		if err := c.UnmarshalText([]byte(name)); err != nil || c != (Check{name: want}) {
			t.Errorf("%q is read as %#v, %v", name, c, err)
		}
	}
}
