//go:build e2ekube

package e2etest

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// withoutRuntime removes the container runtime and the CNI plug-ins.
const withoutRuntime = `
systemctl disable --now containerd
rm -rf /usr/bin/containerd* /usr/bin/ctr /usr/sbin/runc /lib/systemd/system/containerd.service /run/containerd /opt/cni/bin
systemctl daemon-reload
systemctl reset-failed
`

// withoutImages removes all images from containerd.
const withoutImages = `ctr -n k8s.io images ls -q | xargs -r ctr -n k8s.io images rm > /dev/null`

// newBareHosts starts two hosts without Kubernetes binaries, and runs one script on both and another on the worker. An
// empty minor version means KUBE_VERSION.
func newBareHosts(t *testing.T, minor, source, both, worker string) *cluster {
	t.Helper()
	c := newCluster(t, kubelab.Options{Version: minor, Hosts: []string{"master01", "node01"}, Bare: true})
	for name, script := range map[string]string{"master01": both, "node01": both + worker} {
		if _, err := c.world.Host(name).Exec(t.Context(), "sh", "-ec", script); err != nil {
			t.Fatal(err)
		}
	}
	c.before = c.snapshots()
	c.writeTwoHosts(strings.TrimPrefix(c.world.Assets().Version(), "v"), source)
	return c
}

func (c *cluster) writeTwoHosts(version, source string) {
	c.t.Helper()
	plugin := "io.containerd.grpc.v1.cri"
	if c.containerd2() {
		plugin = "io.containerd.cri.v1.runtime"
	}
	text := strings.Replace(fmt.Sprintf(twoHosts, version, plugin), "  name: planet\n", "  name: planet\n"+source, 1)
	c.writeInventory([]byte(text))
}

func (c *cluster) containerd2() bool { return strings.HasPrefix(c.world.Assets().Version(), "v1.37.") }

// bundleInputs returns a directory with binaries and CNI plug-ins, and a directory with image archives.
func (c *cluster) bundleInputs(a *kubelab.Assets) (binaries, images string) {
	c.t.Helper()
	binaries, images = c.t.TempDir(), c.t.TempDir()
	link := func(from, to string) {
		if err := os.Symlink(from, filepath.Join(binaries, to)); err != nil {
			c.t.Fatal(err)
		}
	}
	for name, inRoot := range map[string]string{
		"kubeadm": "", "kubelet": "", "kubectl": "", "runc": "usr/sbin/runc",
		"containerd": "usr/bin/containerd", "containerd-shim-runc-v2": "usr/bin/containerd-shim-runc-v2", "ctr": "usr/bin/ctr",
	} {
		file := a.Program(name)
		if _, err := os.Stat(file); err != nil {
			file = a.RootFile(inRoot)
		}
		link(file, name)
	}
	link(a.RootFile("usr/lib/cni"), "cni")
	for i, ref := range a.Images() {
		f, err := os.Create(filepath.Join(images, fmt.Sprintf("%d.tar", i)))
		if err != nil {
			c.t.Fatal(err)
		}
		if err := errors.Join(a.WriteImage(f, ref), f.Close()); err != nil {
			c.t.Fatal(err)
		}
	}
	return binaries, images
}

// buildDeb builds a Debian package, and returns its path. The file name escapes the epoch's colon, as apt does.
func (c *cluster) buildDeb(name, version, depends string, files map[string]string) string {
	c.t.Helper()
	tree := c.t.TempDir()
	control := fmt.Sprintf("Package: %s\nVersion: %s\nArchitecture: all\nMaintainer: laboratory <root@localhost>\nDescription: %s\n", name, version, name)
	if depends != "" {
		control += "Depends: " + depends + "\n"
	}
	all := map[string]string{"DEBIAN/control": control, "usr/share/doc/" + name + "/README": "A test package.\n"}
	maps.Copy(all, files)
	for path, text := range all {
		file := filepath.Join(tree, path)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			c.t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(text), 0o755); err != nil {
			c.t.Fatal(err)
		}
	}
	out := filepath.Join(c.t.TempDir(), name+"_"+strings.ReplaceAll(version, ":", "%3a")+"_all.deb")
	c.onOperator("dpkg-deb", "-Znone", "--root-owner-group", "--build", tree, out)
	return out
}

// assertCleanExceptPackageState compares the hosts with their snapshots, except for the databases of dpkg and apt.
func (c *cluster) assertCleanExceptPackageState() {
	c.t.Helper()
	left := slices.DeleteFunc(kubelab.DiffAll(c.before, c.snapshots()), func(line string) bool {
		return strings.Contains(line, "/var/lib/dpkg") || strings.Contains(line, "/var/lib/apt")
	})
	if len(left) > 0 {
		c.t.Errorf("reset leaves:\n%s", strings.Join(left, "\n"))
	}
}

// The worker has no container runtime. The control plane has an old kubectl, which reset must restore.
func TestInstallFromBundle(t *testing.T) {
	const old = "#!/bin/sh\necho an old one\n"
	c := newBareHosts(t, "", "  source: bundle\n  bundle: planet.bundle\n",
		withoutImages+"\n", withoutRuntime)
	if err := c.world.Host("master01").WriteFile(t.Context(), "/usr/bin/kubectl", []byte(old), 0o700); err != nil {
		t.Fatal(err)
	}
	binaries, images := c.bundleInputs(c.world.Assets())
	said := c.kubeinitWithoutInventory("bundle", "create", "--version", c.world.Assets().Version(), "--out", "planet.bundle",
		"--binaries", binaries, "--image", images, "--deb", c.buildDeb("lab-tool", "1:2-1", "libc6", nil))
	t.Log(said)
	if !strings.Contains(said, "the bundle has all images that kubeadm needs") {
		t.Error("images are missing")
	}
	if said := c.kubeinitWithoutInventory("bundle", "list", "planet.bundle"); !strings.Contains(said, ", whole\n") {
		t.Errorf("list says\n%s", said)
	}
	c.mustKubeinit("apply", "--yes")
	c.assertConverged()
	for _, host := range []string{"master01", "node01"} {
		has := c.exec(host, "ctr -n k8s.io images ls -q")
		for _, ref := range c.world.Assets().Images() {
			if !strings.Contains(has, ref) {
				t.Errorf("%s has no image %s", host, ref)
			}
		}
	}
	for _, host := range []string{"master01", "node01"} {
		if has := c.exec(host, "dpkg-query -W -f '${Version} ${db:Status-Status}' lab-tool; ls -A /var/lib/kubeinit"); !strings.HasPrefix(has, "1:2-1 installed") || strings.Contains(has, "debs") {
			t.Errorf("%s has of the package: %q", host, has)
		}
	}
	if at := c.exec("node01", "systemctl show -p ExecStart containerd kubelet"); !strings.Contains(at, "/usr/local/bin/containerd") || !strings.Contains(at, "/usr/bin/kubelet") {
		t.Errorf("node01 runs %s", at)
	}
	if at := c.exec("master01", "systemctl show -p ExecStart containerd; ls /usr/local/bin"); strings.Contains(at, "/usr/local/bin/containerd") || strings.Contains(at, "ctr") {
		t.Errorf("master01's own container runtime was replaced: %s", at)
	}
	c.mustKubeinit("reset", "--yes")
	c.assertCleanExceptPackageState()
	const looks = `ls /usr/bin/kubeadm /usr/bin/kubelet /usr/bin/kubectl /usr/lib/systemd/system/kubelet.service /usr/lib/systemd/system/kubelet.service.d 2>/dev/null; dpkg-query -W lab-tool 2> /dev/null; true`
	if left := c.exec("master01", looks); left != "/usr/bin/kubectl\n" {
		t.Errorf("left on master01: %q", left)
	}
	if got := c.exec("master01", "stat -c %a /usr/bin/kubectl; kubectl"); got != "700\nan old one\n" {
		t.Errorf("the old kubectl is %q", got)
	}
	if left := c.exec("node01", looks); left != "" {
		t.Errorf("left on node01: %q", left)
	}
	if left := c.exec("master01", "ctr -n k8s.io images ls -q | grep -v ^sha256: || true"); left != "" {
		t.Errorf("images left on master01: %q", left)
	}
}
