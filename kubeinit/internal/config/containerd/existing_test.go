package containerd

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

var (
	containerd1 = semver.Version{Major: 1, Minor: 7}
	containerd2 = semver.Version{Major: 2, Minor: 3}
)

func mustRender(t *testing.T, v semver.Version, extra, existing string) string {
	t.Helper()
	text, err := Render(Config{Version: v, Sandbox: pause, ExtraTOML: extra, Existing: []byte(existing)})
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestSettingsOfTheHostStay(t *testing.T) {
	const cri = "version = 2\n[plugins.'io.containerd.grpc.v1.cri'"
	for name, tt := range map[string]struct {
		version         semver.Version
		existing, lacks string
		has             []string
	}{
		"another disk":    {containerd1, "version = 2\nroot = '/disk2'", "version = 3", []string{"root = '/disk2'", registryDir}},
		"Docker's file":   {containerd2, "disabled_plugins = ['cri']\nroot = '/disk2'", "disabled", []string{"root = '/disk2'", "version = 3"}},
		"Debian's file":   {containerd1, cri + ".cni]\nbin_dir = '/usr/lib/cni'", "/usr/lib/cni", []string{CNIPlugins}},
		"a mirror":        {containerd1, cri + ".registry.mirrors.a]\nendpoint = ['https://m']", "config_path", []string{"https://m"}},
		"empty defaults":  {containerd1, cri + ".registry]\nconfig_path = ''", "config_path = ''", []string{registryDir}},
		"an older schema": {containerd2, cri + "]\nenable_selinux = true", "version = 3", []string{"enable_selinux = true"}},
		"a newer schema":  {containerd2, "version = 4\nroot = '/disk2'", criTable, []string{"version = 4"}},
		"only our keys":   {containerd2, mustRender(t, containerd1, "", ""), criTable, []string{"version = 3"}},
	} {
		got := mustRender(t, tt.version, "", tt.existing)
		for _, want := range append(tt.has, "SystemdCgroup = true", pause) {
			if !strings.Contains(got, want) || strings.Contains(got, tt.lacks) {
				t.Errorf("%s: want %q and no %q in\n%s", name, want, tt.lacks, got)
			}
		}
		if commented := "# a note\n" + got; mustRender(t, tt.version, "", commented) != commented {
			t.Errorf("%s: a file that has all settings is written again", name)
		}
	}
}

func TestKeyThatLeavesTheInventoryLeavesTheFile(t *testing.T) {
	const extra = "[debug]\nlevel = 'info'"
	with := mustRender(t, containerd1, extra, "version = 2\nroot = '/disk2'")
	if again := mustRender(t, containerd1, extra, with); again != with || !strings.Contains(with, "level = 'info'") {
		t.Errorf("first\n%sand then\n%s", with, again)
	}
	record, err := Record(extra)
	if err != nil {
		t.Fatal(err)
	}
	text, err := Render(Config{Version: containerd1, Sandbox: pause, Existing: []byte(with), Record: record})
	if got := string(text); err != nil || strings.Contains(got, "debug") || !strings.Contains(got, "/disk2") {
		t.Errorf("got %v and\n%s", err, got)
	}
}

// A new text would restart containerd on all nodes at once.
func TestFileThatHasTheKeysOfTheInventoryStays(t *testing.T) {
	const extra = "[debug]\nlevel = 'info'"
	for _, comment := range []string{"", "# written by kubeinit; changes are overwritten\n"} {
		file := comment + strings.TrimPrefix(mustRender(t, containerd1, "", ""), header) + extra
		if got := mustRender(t, containerd1, extra, file); got != file {
			t.Errorf("the file\n%s\nbecomes\n%s", file, got)
		}
	}
}

func TestFileThatCannotBeMergedIsRefused(t *testing.T) {
	for existing, want := range map[string]string{
		"version = 2\nroot = ":               "config.toml:2",
		"[plugins.cri]\nsnapshotter = 'zfs'": `plug-in "cri"`,
		"version = 3\nroot = '/disk2'":       "convert the file to version 2",
	} {
		_, err := Render(Config{Version: containerd1, Sandbox: pause, Existing: []byte(existing)})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", existing, err, want)
		}
	}
	_, err := Render(Config{Version: containerd2, Sandbox: pause, ExtraTOML: extra2, Existing: []byte("version = 3\nroot = '/disk2'")})
	if err == nil || !strings.Contains(err.Error(), "would ignore") {
		t.Errorf("got %v for settings of another schema than the file's", err)
	}
}

const gpuRuntime = `version = 2
[plugins.'io.containerd.grpc.v1.cri'.containerd]
default_runtime_name = 'nvidia'
runtimes.nvidia.runtime_type = 'io.containerd.runc.v2'
runtimes.gvisor.runtime_type = 'io.containerd.runsc.v1'
`

func TestEachRuntimeWithRuncGetsTheCgroupDriverOfTheKubelet(t *testing.T) {
	got := mustRender(t, containerd1, "", gpuRuntime)
	if strings.Count(got, "SystemdCgroup = true") != 2 || CheckEffective([]byte(got), []byte(got)) != nil {
		t.Errorf("want the driver for runc and nvidia in\n%s", got)
	}
	if again := mustRender(t, containerd1, "", got); again != got || Edited([]byte(gpuRuntime), []byte(got), nil) {
		t.Errorf("the driver counts as a key of the host in\n%s", again)
	}
}

func TestImportThatCancelsASettingIsFound(t *testing.T) {
	written := mustRender(t, containerd1, "", "")
	for dump, want := range map[string]string{
		gpuRuntime: "SystemdCgroup = true for the runtime nvidia",
		strings.Replace(written, CNIPlugins, "/usr/lib/cni", 1): `bin_dir = "/opt/cni/bin"`,
	} {
		if err := CheckEffective([]byte(written), []byte(dump)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
	migrated := strings.Replace(mustRender(t, containerd2, "", ""), CNIPlugins, "/default", 1)
	if err := CheckEffective([]byte(written), []byte(migrated)); err != nil {
		t.Errorf("the tables of another schema: %v", err)
	}
}
