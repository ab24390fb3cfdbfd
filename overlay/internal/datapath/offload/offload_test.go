package offload

import "testing"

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
		if got := (Switches{}).resolve(release); got != want {
			t.Errorf("Linux %q: %+v, want %+v", release, got, want)
		}
		if got := (Switches{On, On, On, On}).resolve(release); got != (Disabled{}) {
			t.Errorf("Linux %q, all on: %+v", release, got)
		}
	}
}

func TestEachSwitchTurnsOneOffloadOff(t *testing.T) {
	for s, want := range map[Switches]Disabled{
		{UDPGSO: Off}:            {UDPGSO: true},
		{UDPGRO: Off}:            {UDPGRO: true},
		{TUNGSO: Off}:            {TUNGSO: true},
		{TUNGRO: Off}:            {TUNGRO: true, TUNGROForUDP: true},
		{Auto, Auto, Auto, Auto}: {},
	} {
		if got := s.resolve("6.18.0"); got != want {
			t.Errorf("%+v: %+v, want %+v", s, got, want)
		}
	}
}
