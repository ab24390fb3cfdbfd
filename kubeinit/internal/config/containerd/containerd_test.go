package containerd

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/pelletier/go-toml/v2"

	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

const pause = "registry.k8s.io/pause:3.10.1"

const extra2 = `oom_score = -1 # of the root

[plugins.'io.containerd.grpc.v1.cri']
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".registry]
  config_path = """/etc/containerd/certs.d"""
[ plugins . "io.containerd.gc.v1.scheduler" ]
pause_threshold = 0.03
`

const extra3 = `[plugins."io.containerd.cri.v1.runtime"]
restrict_oom_score_adj = true
[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc]
privileged_without_host_devices = false
[plugins."io.containerd.cri.v1.images".registry]
config_path = '/etc/containerd/certs.d'
`

func TestConfigurationsByVersion(t *testing.T) {
	for _, tt := range []struct {
		name string
		c    Config
	}{
		{"1.6.toml", Config{Version: semver.Version{Major: 1, Minor: 6, Patch: 20}, Sandbox: pause}},
		{"1.6-extra.toml", Config{Version: semver.Version{Major: 1, Minor: 6, Patch: 20}, Sandbox: pause, ExtraTOML: extra2}},
		{"1.7.toml", Config{Version: semver.Version{Major: 1, Minor: 7, Patch: 27}, Sandbox: pause}},
		{"2.0.toml", Config{Version: semver.Version{Major: 2, Minor: 0, Patch: 5}, Sandbox: pause}},
		{"2.3.toml", Config{Version: semver.Version{Major: 2, Minor: 3, Patch: 7}, Sandbox: pause}},
		{"2.3-extra.toml", Config{Version: semver.Version{Major: 2, Minor: 3, Patch: 7}, Sandbox: pause, ExtraTOML: extra3}},
	} {
		got, err := Render(tt.c)
		if err != nil {
			t.Fatal(err)
		}
		golden.Check(t, tt.name, got)
		if err := toml.Unmarshal(got, new(table)); err != nil {
			t.Errorf("%s: %v", tt.name, err)
		}
	}
}

func TestRenderRefuses(t *testing.T) {
	v2 := Config{Version: semver.Version{Major: 1, Minor: 7, Patch: 0}, Sandbox: pause}
	for _, tt := range []struct {
		name, extra string
		want        []string
	}{
		{"our key", "\n[plugins.'io.containerd.grpc.v1.cri']\na = 1\nsandbox_image = \"x\"", []string{"sandbox_image: kubeinit sets"}},
		{"our key, dotted", "plugins.\"io.containerd.grpc.v1.cri\".cni.bin_dir = \"x\"", []string{"bin_dir: kubeinit sets"}},
		{"our key, quoted", "\"version\" = 2", []string{"version: kubeinit sets"}},
		{"a value where our tables are", "plugins = 1", []string{"plugins: kubeinit sets"}},
		{"an array of our tables", "[[plugins.\"io.containerd.grpc.v1.cri\".cni]]", []string{"kubeinit sets"}},
		{"a table where our value is", "[plugins.\"io.containerd.grpc.v1.cri\".cni.bin_dir]", []string{"kubeinit sets"}},
		{"a table twice", "[a]\n[b]\n[a]", []string{"extraToml:3", "already"}},
		{"a key twice", "[a]\nb.c = 1\n\nb.\"c\" = 2", []string{"extraToml:4", "already"}},
		{"several", "version = 2\nplugins = 1", []string{"version: kubeinit sets", "plugins: kubeinit sets"}},
		{"start of value", "a =  # b", []string{"start of value"}},
		{"no equals", "a", []string{"'=' after key"}},
		{"open string", "a = \"b", []string{"unterminated"}},
		{"string over lines", "a = \"b\nc\"", []string{"new lines"}},
		{"open long string", "a = '''b\n", []string{"not terminated"}},
		{"open array", "a = [1,\n[2]", []string{"extraToml:2", "incomplete"}},
		{"wrong bracket", "a = [1}", []string{"',' or ']'"}},
		{"header with more", "[a] b = 1", []string{"expected newline"}},
		{"open header", "[a\nb = 1", []string{"expected ']'"}},
		{"our key, escaped", `"v\u0065rsion" = 3`, []string{"version: kubeinit sets"}},
		{"a control character", "a = 1\nb = 0\r ", []string{"extraToml:2"}},
		{"no text", "a = '\xff'", []string{"UTF-8"}},
		{"a shell command", "$(reboot)", []string{"start of key"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			v2.ExtraTOML = tt.extra
			got, err := Render(v2)
			for _, w := range tt.want {
				if err == nil || !strings.Contains(err.Error(), w) {
					t.Errorf("got %v, want %q\n%s", err, w, got)
				}
			}
		})
	}
	_, err := Render(Config{Version: semver.Version{Major: 1, Minor: 5, Patch: 9}, Sandbox: "a\"\nb"})
	for _, w := range []string{"1.5.9", "sandbox image"} {
		if err == nil || !strings.Contains(err.Error(), w) {
			t.Errorf("got %v, want %q", err, w)
		}
	}
}

func TestExtraHoldsOrIsRefused(t *testing.T) {
	const (
		old    = "[plugins.'io.containerd.grpc.v1.cri']\nrestrict_oom_score_adj = true\n"
		newer  = "[plugins.'io.containerd.cri.v1.runtime']\nrestrict_oom_score_adj = true\n"
		images = "[plugins.'io.containerd.cri.v1.images']\nmax_concurrent_downloads = 9\n"
		server = "[plugins.'io.containerd.grpc.v1.cri']\nstream_idle_timeout = '1h'\n"
	)
	for _, tt := range []struct{ extra, with1, with2 string }{ // the schema, or the setting that is refused
		{"[debug]\nlevel = 'info'", "version = 2", "version = 3"},
		{old, "version = 2", "version = 2"},
		{newer, "ignore restrict_oom_score_adj", "version = 3"},
		{old + newer, "version = 2", "version = 3"},
		{old + "enable_selinux = true\n" + newer, "version = 2", "version = 2"},
		{old + images, "ignore max_concurrent_downloads", "ignore restrict_oom_score_adj"},
		{server, "version = 2", "version = 3"},
		{server + images, "ignore max_concurrent_downloads", "version = 3"},
	} {
		for v, want := range map[semver.Version]string{{Major: 1, Minor: 7}: tt.with1, {Major: 2}: tt.with2, {Major: 2, Minor: 3}: tt.with2} {
			text, err := Render(Config{Version: v, Sandbox: pause, ExtraTOML: tt.extra})
			if err != nil {
				text = []byte(err.Error())
			}
			if !strings.Contains(string(text), want) {
				t.Errorf("containerd %v with\n%s\ngot\n%s\nwant %q", v, tt.extra, text, want)
			}
		}
	}
}

func TestExtraKeepsValuesAsTheyAre(t *testing.T) {
	extra := "[a]\r\n# gone\nb = [ # one\n  [\"]\"], '[x]', \"\\\"\" ] # two\nc = '''\n[z]\n''''\nd = \"\"\"\n\\\"\"\"\\\\\"\"\"\ne = {f = \"}\"}\n[[x.y]]\nk = 1\n[[x.y]]\nk = 2\n"
	got, err := Render(Config{Version: semver.Version{Major: 2, Minor: 1, Patch: 0}, Sandbox: pause, ExtraTOML: extra})
	if err != nil {
		t.Fatal(err)
	}
	var all, want table
	if err := errors.Join(toml.Unmarshal(got, &all), toml.Unmarshal([]byte(extra), &want)); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, table{"a": all["a"], "x": all["x"]}); diff != "" {
		t.Error(diff)
	}
}

func FuzzExtra(f *testing.F) {
	f.Add(extra2)
	f.Add(extra3)
	f.Add("[a]\nb = [\"x\", '''y''']\n")
	f.Add("a.b=\"\"\"\\")
	f.Add("0=\r ")
	f.Fuzz(func(t *testing.T, extra string) {
		c := Config{Version: semver.Version{Major: 1, Minor: 7, Patch: 0}, Sandbox: pause, ExtraTOML: extra}
		got, err := Render(c)
		if err != nil {
			return
		}
		// What was accepted stays readable and cannot touch what we set.
		var all table
		if err := toml.Unmarshal(got, &all); err != nil {
			t.Fatalf("%v\n%s", err, got)
		}
		if image := all["plugins"].(table)["io.containerd.grpc.v1.cri"].(table)["sandbox_image"]; image != pause {
			t.Fatalf("sandbox_image is %v\n%s", image, got)
		}
	})
}

func TestParseVersion(t *testing.T) {
	for text, want := range map[string]semver.Version{
		"containerd github.com/containerd/containerd 1.6.20~ds1 1.6.20~ds1-1+deb12u3\n":                            {Major: 1, Minor: 6, Patch: 20},
		"containerd containerd.io 1.7.27 05044ec0a9a75232cad458027ca83437aae3f4da\n":                               {Major: 1, Minor: 7, Patch: 27},
		"containerd github.com/containerd/containerd/v2 v2.3.7 \n":                                                 {Major: 2, Minor: 3, Patch: 7},
		"containerd github.com/containerd/containerd/v2 2.2.0-rc.1+unknown 05044ec0a9a75232cad458027ca83437aae3f4": {Major: 2, Minor: 2, Patch: 0},
	} {
		if got, err := ParseVersion(text); err != nil || got != want {
			t.Errorf("%q: %v, %v", text, got, err)
		}
	}
	for _, text := range []string{"", "containerd", "containerd x 1.6", "runc version 1.1.5", "containerd x v1.2.99999", "docker x 1.6.20"} {
		if got, err := ParseVersion(text); err == nil {
			t.Errorf("%q is %v", text, got)
		}
	}
}

func FuzzParseVersion(f *testing.F) {
	f.Add("containerd containerd.io 1.7.27 05044ec0")
	f.Fuzz(func(t *testing.T, text string) {
		if v, err := ParseVersion(text); err == nil && (v.Major < 0 || v.Major > 9999) {
			t.Errorf("%q: %v", text, v)
		}
	})
}

func TestSupported(t *testing.T) {
	for _, tt := range []struct {
		minor int
		v     semver.Version
		ok    bool
	}{
		{34, semver.Version{Major: 1, Minor: 5, Patch: 18}, false},
		{34, semver.Version{Major: 1, Minor: 6, Patch: 0}, true},
		{35, semver.Version{Major: 1, Minor: 7, Patch: 30}, true},
		{36, semver.Version{Major: 1, Minor: 7, Patch: 30}, true},
		{37, semver.Version{Major: 1, Minor: 6, Patch: 20}, true},
		{38, semver.Version{Major: 1, Minor: 7, Patch: 30}, true},
		{34, semver.Version{Major: 2, Minor: 0, Patch: 0}, true},
		{37, semver.Version{Major: 2, Minor: 3, Patch: 7}, true},
		{37, semver.Version{Major: 3, Minor: 0, Patch: 0}, false},
		{34, semver.Version{}, false},
	} {
		if err := Supported(tt.minor, tt.v); (err == nil) != tt.ok {
			t.Errorf("1.%d on %s: %v", tt.minor, tt.v, err)
		}
	}
}

func TestEveryVersionReadsCertsD(t *testing.T) {
	for _, v := range []semver.Version{{Major: 1, Minor: 7, Patch: 24}, {Major: 2, Minor: 1, Patch: 9}, {Major: 2, Minor: 2, Patch: 1}, {Major: 2, Minor: 3, Patch: 7}} {
		text, err := Render(Config{Version: v, Sandbox: "example.org/pause:3.10", ExtraTOML: "# for our registry\n"})
		if err != nil || !strings.Contains(string(text), `config_path = "/etc/containerd/certs.d"`) {
			t.Errorf("containerd %v ignores the mirrors and CAs in certs.d: %v", v, err)
		}
	}
}
