package kubeadm

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

var versionForm = regexp.MustCompile(`^v1\.(0|[1-9][0-9]{0,3})\.(0|[1-9][0-9]{0,3})(?:-([0-9A-Za-z.-]{1,40}))?(?:\+[0-9A-Za-z.-]{1,40})?$`)

// ParseVersion reads what "kubeadm version -o short" prints, such as "v1.37.2"
// and a line end. "kubelet --version" prints the same after "Kubernetes ".
func ParseVersion(text string) (semver.Version, error) {
	text = strings.TrimPrefix(strings.TrimSpace(text), "Kubernetes ")
	v, ok := semver.Parse(text)
	if !ok || !versionForm.MatchString(text) {
		return semver.Version{}, fmt.Errorf("version %.60q: want one like v1.37.2", text)
	}
	return v, nil
}

func checkVersion(v semver.Version) error {
	if v.Major != 1 || v.Minor < inventory.MinMinor {
		return fmt.Errorf("kubernetes %s: want 1.%d or later", v.Tag(), inventory.MinMinor)
	}
	return nil
}

// PauseImage returns the name of the pause image (the pod sandbox) that kubeadm v would pull. An empty repository means
// kubeadm's default.
func PauseImage(v semver.Version, repository string) string {
	if repository == "" {
		repository = "registry.k8s.io"
	}
	// PauseVersion in cmd/kubeadm/app/constants of Kubernetes' source.
	tag := "3.10.1"
	if v.Minor >= 36 {
		tag = "3.10.2"
	}
	return repository + "/pause:" + tag
}
