package facts

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

var rpmName = regexp.MustCompile(`^(Red Hat|Rocky|Alma|CentOS|Oracle Linux|Fedora)`)

// RPM says whether the host is of the RHEL family, and installs packages with dnf.
func (f *Facts) RPM() bool {
	return slices.Contains(f.OSLike, "rhel") || slices.Contains(f.OSLike, "fedora") || rpmName.MatchString(f.OS)
}

// rpmPackages are the RHEL family's names for Debian packages, where they differ. containerd.io is
// in Docker's repository; the distribution has no containerd.
var rpmPackages = map[string]string{"containerd": "containerd.io", "mount": "util-linux", "systemd-timesyncd": "chrony"}

// InstallCommand is the command that installs a package, given by its Debian name.
func (f *Facts) InstallCommand(name string) string {
	if f.RPM() {
		return "dnf install " + cmp.Or(rpmPackages[name], name)
	}
	return "apt-get install " + name
}

// InstallVersionCommand is the command that installs a Kubernetes package of version 1.37 or 1.37.3.
// The package's own version is like 1.37.3-1.1.
func (f *Facts) InstallVersionCommand(name, version string) string {
	pattern := version + ".*"
	if strings.Count(version, ".") > 1 {
		pattern = version + "-*"
	}
	if f.RPM() {
		return fmt.Sprintf("dnf install --disableexcludes=all %s-%s", name, pattern)
	}
	return fmt.Sprintf("apt-get install %s=%s --allow-downgrades --allow-change-held-packages", name, pattern)
}

// InstallPlugins is the command that provides the missing CNI plug-ins from the distribution's
// package, which installs them elsewhere.
func (f *Facts) InstallPlugins() string {
	dir := "/usr/lib/cni/"
	if f.RPM() {
		dir = "/usr/libexec/cni/"
	}
	return f.InstallCommand("containernetworking-plugins") + " && mkdir -p /opt/cni/bin && ln -sf " + dir + strings.Join(f.MissingPlugins, " "+dir) + " /opt/cni/bin/"
}
