package container

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

func TestHintNamesTheCommandThatAllowsUserNamespaces(t *testing.T) {
	for _, c := range []struct{ sysctl, value, want string }{
		{"user/max_user_namespaces", "0\n", "sudo sysctl user.max_user_namespaces="},
		{"kernel/unprivileged_userns_clone", "0\n", "sudo sysctl kernel.unprivileged_userns_clone=1"},
		{"kernel/apparmor_restrict_unprivileged_userns", "1\n", `"/bin/planet" flags=(unconfined) { userns, }`},
		{"kernel/apparmor_restrict_unprivileged_userns", "0\n", "--privileged"},
	} {
		if got := howToAllow(fstest.MapFS{c.sysctl: {Data: []byte(c.value)}}, "/bin/planet"); !strings.Contains(got, c.want) {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func TestLimitsHaveTheFormatOfCgroupV2(t *testing.T) {
	child, err := Cgroup(t.TempDir()).Child(Limits{CPUs: 0.2, Memory: 64 << 20})
	if err != nil {
		t.Fatal(err)
	}
	for file, want := range map[string]string{"cpu.max": "20000 100000", "memory.max": "67108864"} {
		if got, _ := os.ReadFile(filepath.Join(string(child), file)); string(got) != want {
			t.Errorf("%s: %q, want %q", file, got, want)
		}
	}
}
