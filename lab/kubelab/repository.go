//go:build linux

package kubelab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
)

// indexScript turns the packages in the working directory into a flat, signed apt repository (sources.list(5)). The
// private key is discarded.
const indexScript = `
for deb in *.deb; do
	dpkg-deb --field "$deb"
	printf 'Filename: %s\nSize: %s\nSHA256: %s\n\n' "$deb" "$(stat -c %s "$deb")" "$(sha256sum <"$deb" | cut -c -64)"
done >Packages
printf 'Date: %s\nSHA256:\n %s %s Packages\n' "$(date -Ru)" "$(sha256sum <Packages | cut -c -64)" "$(stat -c %s Packages)" >Release
export GNUPGHOME=$(mktemp -d)
trap 'gpgconf --kill gpg-agent; rm -rf "$GNUPGHOME"' EXIT
gpg --quiet --batch --passphrase '' --quick-gen-key packages@lab.example rsa2048 sign never
gpg --clearsign <Release >InRelease
gpg --armor --export >Release.key
`

// downloadScript downloads packages into the working directory, with the dependencies that a root lacks. The arguments
// are the root, the mirror, the suite and the packages.
const downloadScript = `
root=$1 apt=$PWD/apt
mkdir -p "$apt/lists/partial" "$apt/archives/partial"
echo "deb [signed-by=$root/usr/share/keyrings/debian-archive-keyring.gpg] $2 $3 main" >"$apt/sources.list"
shift 3
get() {
	apt-get -y -o APT::Sandbox::User=root -o Debug::NoLocking=1 -o Acquire::Languages=none -o Dir::Cache="$apt" -o Dir::State="$apt" \
		-o Dir::State::status="$root/var/lib/dpkg/status" -o Dir::Etc::SourceList="$apt/sources.list" -o Dir::Etc::SourceParts=- "$@"
}
get update
get install --download-only --no-install-recommends "$@"
for deb in "$apt"/archives/*.deb; do mv "$deb" "$(dpkg-deb --field "$deb" Package).deb"; done
rm -r "$apt"
`

// archived are the packages of Debian that a fresh host can install.
var archived = []string{"containerd", "nftables", "iptables", "conntrack", "haproxy"}

// archive returns a repository with packages of a distribution, and with the dependencies that the root of the
// distribution lacks.
func (c cache) archive(ctx context.Context, d distribution, root string, names []string) (string, error) {
	recipe := append([]string{root, downloadScript, indexScript}, names...)
	return c.entry("apt", "a repository with packages of Debian "+d.suite, recipe, func(dir string) error {
		mirror, err := c.mirror(ctx)
		if err != nil {
			return err
		}
		_, err = c.run(ctx, dir, nil, append([]string{"sh", "-ec", downloadScript + indexScript, "sh", root, mirror, d.suite}, names...)...)
		return err
	})
}

// deb describes a Debian package.
type deb struct {
	name, version, depends string
	programs               map[string]string // the paths on this machine, by the path in the package
	texts                  map[string]string // the content of further files; a file that begins with #! is executable
}

// kubernetesDebs have the names and paths of the packages of pkgs.k8s.io. The laboratory has no cri-tools.
func (a *Assets) kubernetesDebs() []deb {
	version := strings.TrimPrefix(a.Version(), "v") + "-1.1"
	program := func(name string) map[string]string { return map[string]string{"usr/bin/" + name: a.Program(name)} }
	plugins := map[string]string{}
	for _, name := range []string{"bandwidth", "bridge", "host-local", "loopback", "portmap", "ptp"} {
		plugins["opt/cni/bin/"+name] = a.RootFile("usr/lib/cni/" + name)
	}
	const shell = "#!/bin/sh\nset -e\n"
	return []deb{
		{"kubernetes-cni", "1.1.1-1.1", "libc6", plugins, nil},
		{"kubectl", version, "libc6", program("kubectl"), nil},
		{"kubeadm", version, "libc6", program("kubeadm"), map[string]string{"usr/lib/systemd/system/kubelet.service.d/10-kubeadm.conf": kubeletDropIn}},
		{"kubelet", version, "libc6, iptables, kubernetes-cni, mount, util-linux", program("kubelet"), map[string]string{
			"usr/lib/systemd/system/kubelet.service": kubeletUnit,
			"etc/default/kubelet":                    kubeletDefaults,
			"DEBIAN/conffiles":                       "/etc/default/kubelet\n",
			"DEBIAN/postinst":                        shell + "deb-systemd-helper enable kubelet.service\nsystemctl daemon-reload\n",
			"DEBIAN/prerm":                           shell + "[ \"$1\" != remove ] || systemctl stop kubelet\n",
			"DEBIAN/postrm":                          shell + "[ \"$1\" != purge ] || deb-systemd-helper purge kubelet.service\nsystemctl daemon-reload\n",
		}},
	}
}

// repository returns a repository with the packages of Kubernetes.
func (a *Assets) repository(ctx context.Context) (string, error) {
	debs := a.kubernetesDebs()
	return a.cache.entry("apt", "a repository with Kubernetes "+a.Version(), []string{fmt.Sprint(debs), indexScript}, func(dir string) error {
		for _, d := range debs {
			if err := a.cache.buildDeb(ctx, d, dir); err != nil {
				return err
			}
		}
		_, err := a.cache.run(ctx, dir, nil, "sh", "-ec", indexScript)
		return err
	})
}

// buildDeb writes a package into dir. The package is not compressed, which saves CPU time on every host.
func (c cache) buildDeb(ctx context.Context, d deb, dir string) error {
	tree := filepath.Join(dir, d.name)
	control := fmt.Sprintf("Package: %s\nVersion: %s\nArchitecture: %s\nDepends: %s\nMaintainer: Laboratory <packages@lab.example>\nDescription: %[1]s\n",
		d.name, d.version, runtime.GOARCH, d.depends)
	errs := []error{writeFile(filepath.Join(tree, "DEBIAN/control"), control, 0o644)}
	for name, from := range d.programs {
		errs = append(errs, clone(from, filepath.Join(tree, name)))
	}
	for name, text := range d.texts {
		mode := os.FileMode(0o644)
		if strings.HasPrefix(text, "#!") {
			mode = 0o755
		}
		errs = append(errs, writeFile(filepath.Join(tree, name), text, mode))
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	_, err := c.run(ctx, "", nil, "dpkg-deb", "-Znone", "--root-owner-group", "--build", tree, dir)
	return errors.Join(err, os.RemoveAll(tree))
}
