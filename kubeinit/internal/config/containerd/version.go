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
	v.Pre = "" // the suffix may be the revision of a distribution's package
	return v, nil
}

// schemaOf returns the native schema of config.toml for containerd v: 2 for 1.6 and 1.7, and 3 for 2.x (2.3 and later
// read schema 3 too). It returns 0 for a version that kubeinit does not support.
func schemaOf(v semver.Version) int {
	switch {
	case v.Major == 1 && v.Minor >= 6:
		return 2
	case v.Major == 2:
		return 3
	}
	return 0
}

// Supported returns an error that says why Kubernetes 1.minor cannot run on containerd v, or nil if it can.
func Supported(minor int, v semver.Version) error {
	if schemaOf(v) == 0 {
		return fmt.Errorf("containerd %s: want 1.6, 1.7 or 2", v)
	}
	const nftables = true // the mode of kube-proxy, which does not matter for containerd
	for _, n := range needs.Of(minor, nftables) {
		required := n.Name == "containerd" && !n.Advice
		if required && needs.Older(v.String(), n.Least) {
			return fmt.Errorf("containerd %s: Kubernetes 1.%d needs %s or later: %s", v, minor, n.Least, n.Why)
		}
	}
	return nil
}
