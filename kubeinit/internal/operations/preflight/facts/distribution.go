package facts

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// rpmName matches Facts.OS of the distributions in the RHEL family.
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

// InstallVersionCommand returns the command that installs a Kubernetes package. version is a minor version, such as 1.37,
// or a patch version, such as 1.37.3. The command uses a pattern, because a package has a version such as 1.37.3-1.1.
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

// InstallPlugins returns the command that provides the missing CNI plug-ins. The distribution's package installs them
// in another directory, so the command also links them into /opt/cni/bin.
func (f *Facts) InstallPlugins() string {
	dir := "/usr/lib/cni/"
	if f.RPM() {
		dir = "/usr/libexec/cni/"
	}
	return f.InstallCommand("containernetworking-plugins") + " && mkdir -p /opt/cni/bin && ln -sf " + dir + strings.Join(f.MissingPlugins, " "+dir) + " /opt/cni/bin/"
}
