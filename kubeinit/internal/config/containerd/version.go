package containerd

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/needs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

var versionForm = regexp.MustCompile(`^v?[0-9]{1,4}\.[0-9]{1,4}\.[0-9]{1,4}([^0-9].*)?$`)

// ParseVersion reads what "containerd --version" prints: the program's name,
// its module, the version and sometimes more.
func ParseVersion(output string) (semver.Version, error) {
	fields := strings.Fields(output)
	if len(fields) < 3 || fields[0] != "containerd" {
		return semver.Version{}, fmt.Errorf("version %.80q: want one of containerd", output)
	}
	v, ok := semver.Parse(fields[2])
	if !ok || !versionForm.MatchString(fields[2]) {
		return semver.Version{}, fmt.Errorf("version %.80q: want one like 1.7.2 or v2.0.1", fields[2])
	}
	v.Pre = "" // may be the revision of a package
	return v, nil
}

// schemaOf is the version of config.toml that is written for v: 2 for 1.6 and
// 1.7, 3 for 2.x (2.3 and later read it too); 0 if kubeinit knows none.
func schemaOf(v semver.Version) int {
	switch {
	case v.Major == 1 && v.Minor >= 6:
		return 2
	case v.Major == 2:
		return 3
	}
	return 0
}

// Supported returns why Kubernetes 1.minor cannot run on this containerd, or nil.
func Supported(minor int, v semver.Version) error {
	if schemaOf(v) == 0 {
		return fmt.Errorf("containerd %s: want 1.6, 1.7 or 2", v)
	}
	for _, n := range needs.Of(minor, true) {
		if n.Name == "containerd" && !n.Advice && needs.Older(v.String(), n.Least) {
			return fmt.Errorf("containerd %s: Kubernetes 1.%d needs %s or later: %s", v, minor, n.Least, n.Why)
		}
	}
	return nil
}
