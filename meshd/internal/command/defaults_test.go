package command

import (
	"slices"
	"testing"
)

func TestDefaultLocations(t *testing.T) {
	home := map[string]string{"HOME": "/home/ada"}
	own := locations{"/home/ada/.config/meshd/meshd.yaml", "/home/ada/.local/state/meshd", "/home/ada/.local/state/meshd/run"}
	below := func(dir string) locations { return locations{dir + "/meshd.yaml", dir, dir + "/run"} }
	for _, tc := range []struct {
		name, goos string
		uid        int
		env        map[string]string
		existing   []string
		want       locations
	}{
		{"root", "linux", 0, home, []string{own.state}, systemLocations},
		{"laptop", "linux", 1000, home, nil, own},
		{"service account, or sudo was forgotten", "linux", 1000, home, []string{"/var/lib/meshd"}, systemLocations},
		{"own gateway beside the system's", "linux", 1000, home, []string{"/var/lib/meshd", own.state}, own},
		{"no home", "linux", 1000, nil, nil, systemLocations},
		{"XDG", "linux", 1000, map[string]string{"HOME": "/home/ada", "XDG_STATE_HOME": "/s", "XDG_CONFIG_HOME": "relative"}, nil, locations{own.config, "/s/meshd", "/s/meshd/run"}},
		{"macOS", "darwin", 0, home, nil, below("/home/ada/Library/Application Support/meshd")},
		{"Windows", "windows", -1, map[string]string{"LocalAppData": "/local"}, nil, below("/local/meshd")},
	} {
		got := chooseLocations(tc.goos, tc.uid, func(name string) string { return tc.env[name] }, func(path string) bool { return slices.Contains(tc.existing, path) })
		if got != tc.want {
			t.Errorf("%s: got %+v, want %+v", tc.name, got, tc.want)
		}
	}
}
