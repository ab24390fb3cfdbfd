package offload

import (
	"testing"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestFaultyKernelsAreAvoided(t *testing.T) {
	for release, want := range map[string]Disabled{
		"4.19.0-27-amd64":   {UDPGRO: true, TUNGROForUDP: true},
		"5.12.0":            {TUNGROForUDP: true},
		"6.8.0-45-generic":  {TUNGROForUDP: true},
		"6.8.4":             {TUNGROForUDP: true},
		"6.8.5":             {},
		"6.19.14":           {},
		"7.0-rc1":           {UDPGSO: true},
		"7.0.2-6-pve":       {UDPGSO: true},
		"7.0.9999":          {UDPGSO: true},
		"7.1.4+deb14-amd64": {UDPGSO: true},
		"7.1.5":             {},
		"7.10.0":            {},
		"":                  {},
		"unknown":           {},
	} {
		if got := resolve((meshtypes.Offload{}), release); got != want {
			t.Errorf("Linux %q: %+v, want %+v", release, got, want)
		}
		if got := resolve((meshtypes.Offload{UDPGSO: meshtypes.OffloadOn, UDPGRO: meshtypes.OffloadOn, TUNGSO: meshtypes.OffloadOn,
			TUNGRO: meshtypes.OffloadOn}), release); got != (Disabled{}) {
			t.Errorf("Linux %q, all on: %+v", release, got)
		}
	}
}

func TestEachSwitchTurnsOneOffloadOff(t *testing.T) {
	for s, want := range map[meshtypes.Offload]Disabled{
		{UDPGSO: meshtypes.OffloadOff}: {UDPGSO: true},
		{UDPGRO: meshtypes.OffloadOff}: {UDPGRO: true},
		{TUNGSO: meshtypes.OffloadOff}: {TUNGSO: true},
		{TUNGRO: meshtypes.OffloadOff}: {TUNGRO: true, TUNGROForUDP: true},
		{UDPGSO: meshtypes.OffloadAuto, UDPGRO: meshtypes.OffloadAuto, TUNGSO: meshtypes.OffloadAuto, TUNGRO: meshtypes.OffloadAuto}: {},
	} {
		if got := resolve(s, "6.18.0"); got != want {
			t.Errorf("%+v: %+v, want %+v", s, got, want)
		}
	}
}
