//go:build e2ekube

package e2etest

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
)

// withoutRuntime takes the container runtime and the plug-ins from a machine.
const withoutRuntime = `
systemctl disable --now containerd
rm -rf /usr/bin/containerd* /usr/bin/ctr /usr/sbin/runc /lib/systemd/system/containerd.service /run/containerd /opt/cni/bin
systemctl daemon-reload
systemctl reset-failed
`

// withoutImages takes all images from containerd.
const withoutImages = `ctr -n k8s.io images ls -q | xargs -r ctr -n k8s.io images rm > /dev/null`

// newBareDesk starts two machines without the programs of Kubernetes, and changes
// both and the worker alone.
func newBareDesk(t *testing.T, source, both, worker string) *desk {
	t.Helper()
	return newBareDeskOf(t, "", source, both, worker)
}

// newBareDeskOf does so for a minor version; empty means that of the run.
func newBareDeskOf(t *testing.T, minor, source, both, worker string) *desk {
	t.Helper()
	d := newWorld(t, kubelab.Options{Version: minor, Hosts: []string{"master01", "node01"}, Bare: true})
	for name, script := range map[string]string{"master01": both, "node01": both + worker} {
		if _, err := d.world.Host(name).Exec(t.Context(), "sh", "-ec", script); err != nil {
			t.Fatal(err)
		}
	}
	d.before = d.snapshots()
	d.writeTwoHosts(strings.TrimPrefix(d.world.Assets().Version(), "v"), source)
	return d
}

func (d *desk) writeTwoHosts(version, source string) {
	d.t.Helper()
	plugin := "io.containerd.grpc.v1.cri"
	if d.containerd2() {
		plugin = "io.containerd.cri.v1.runtime"
	}
	text := strings.Replace(fmt.Sprintf(twoHosts, version, plugin), "  name: planet\n", "  name: planet\n"+source, 1)
	d.writeInventory([]byte(text))
}

func (d *desk) containerd2() bool { return strings.HasPrefix(d.world.Assets().Version(), "v1.37.") }

// parts makes a directory of programs and plug-ins, and one of archives of images.
func (d *desk) parts() (binaries, images string) {
	d.t.Helper()
	return d.partsOf(d.world.Assets())
}

func (d *desk) partsOf(a *kubelab.Assets) (binaries, images string) {
	d.t.Helper()
	binaries, images = d.t.TempDir(), d.t.TempDir()
	link := func(from, to string) {
		if err := os.Symlink(from, filepath.Join(binaries, to)); err != nil {
			d.t.Fatal(err)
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
			d.t.Fatal(err)
		}
		if err := errors.Join(a.WriteImage(f, ref), f.Close()); err != nil {
			d.t.Fatal(err)
		}
	}
	return binaries, images
}

// operator runs kubeinit where no inventory is wanted.
func (d *desk) operator(args ...string) string {
	d.t.Helper()
	c := d.world.Operator().Command(d.t.Context(), program(d.t, "kubeinit"), args...)
	var out bytes.Buffer
	c.Stdout, c.Stderr = &out, &out
	if err := c.Run(); err != nil {
		d.t.Fatalf("kubeinit %s: %v\n%s", strings.Join(args, " "), err, &out)
	}
	return out.String()
}

func (d *desk) exec(host, script string) string {
	d.t.Helper()
	out, err := d.world.Host(host).Exec(d.t.Context(), "sh", "-c", script)
	if err != nil {
		d.t.Fatal(err)
	}
	return out
}

// deb makes a package of files and returns its file, in whose name dpkg has no colon.
func (d *desk) deb(name, version, depends string, files map[string]string) string {
	d.t.Helper()
	tree := writeFiles(d.t, files)
	control := fmt.Sprintf("Package: %s\nVersion: %s\nArchitecture: all\nMaintainer: laboratory <root@localhost>\nDescription: %s\n", name, version, name)
	if depends != "" {
		control += "Depends: " + depends + "\n"
	}
	for _, f := range []struct{ name, text string }{{"DEBIAN/control", control}, {"usr/share/doc/" + name + "/README", "of the laboratory\n"}} {
		file := filepath.Join(tree, f.name)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			d.t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(f.text), 0o644); err != nil { //nolint:gosec // no secret
			d.t.Fatal(err)
		}
	}
	out := filepath.Join(d.t.TempDir(), name+"_"+strings.ReplaceAll(version, ":", "%3a")+"_all.deb")
	d.must("dpkg-deb", "-Znone", "--root-owner-group", "--build", tree, out)
	return out
}

// must runs a program of this machine.
func (d *desk) must(name string, args ...string) {
	d.t.Helper()
	if out, err := d.world.Operator().Command(d.t.Context(), name, args...).CombinedOutput(); err != nil {
		d.t.Fatalf("%s: %v\n%s", name, err, out)
	}
}

// asBefore checks that machines are as they were, but for what dpkg and apt
// remember of what they did.
func (d *desk) asBefore() {
	d.t.Helper()
	left := slices.DeleteFunc(kubelab.DiffAll(d.before, d.snapshots()), func(line string) bool {
		return strings.Contains(line, "/var/lib/dpkg") || strings.Contains(line, "/var/lib/apt")
	})
	if len(left) > 0 {
		d.t.Errorf("reset leaves:\n%s", strings.Join(left, "\n"))
	}
}

// TestBundleBringsEverything has a worker without even a container runtime. What
// was on the control plane before, an old kubectl, must come back.
func TestBundleBringsEverything(t *testing.T) {
	const old = "#!/bin/sh\necho an old one\n"
	d := newBareDesk(t, "  source: bundle\n  bundle: planet.bundle\n",
		withoutImages+"\n", withoutRuntime)
	if err := d.world.Host("master01").WriteFile(t.Context(), "/usr/bin/kubectl", []byte(old), 0o700); err != nil {
		t.Fatal(err)
	}
	binaries, images := d.parts()
	said := d.operator("bundle", "create", "--version", d.world.Assets().Version(), "--out", "planet.bundle",
		"--binaries", binaries, "--image", images, "--deb", d.deb("lab-tool", "1:2-1", "libc6", nil))
	t.Log(said)
	if !strings.Contains(said, "the bundle has all images that kubeadm needs") {
		t.Error("images are missing")
	}
	if said := d.operator("bundle", "list", "planet.bundle"); !strings.Contains(said, ", whole\n") {
		t.Errorf("list says\n%s", said)
	}
	d.mustKubeinit("apply", "--yes")
	d.complete()
	for _, host := range []string{"master01", "node01"} {
		has := d.exec(host, "ctr -n k8s.io images ls -q")
		for _, ref := range d.world.Assets().Images() {
			if !strings.Contains(has, ref) {
				t.Errorf("%s has no image %s", host, ref)
			}
		}
	}
	for _, host := range []string{"master01", "node01"} {
		if has := d.exec(host, "dpkg-query -W -f '${Version} ${db:Status-Status}' lab-tool; ls -A /var/lib/kubeinit"); !strings.HasPrefix(has, "1:2-1 installed") || strings.Contains(has, "debs") {
			t.Errorf("%s has of the package: %q", host, has)
		}
	}
	if at := d.exec("node01", "systemctl show -p ExecStart containerd kubelet"); !strings.Contains(at, "/usr/local/bin/containerd") || !strings.Contains(at, "/usr/bin/kubelet") {
		t.Errorf("node01 runs %s", at)
	}
	if at := d.exec("master01", "systemctl show -p ExecStart containerd; ls /usr/local/bin"); strings.Contains(at, "/usr/local/bin/containerd") || strings.Contains(at, "ctr") {
		t.Errorf("master01's own container runtime was replaced: %s", at)
	}
	d.mustKubeinit("reset", "--yes")
	d.asBefore()
	const looks = `ls /usr/bin/kubeadm /usr/bin/kubelet /usr/bin/kubectl /usr/lib/systemd/system/kubelet.service /usr/lib/systemd/system/kubelet.service.d 2>/dev/null; dpkg-query -W lab-tool 2> /dev/null; true`
	if left := d.exec("master01", looks); left != "/usr/bin/kubectl\n" {
		t.Errorf("left on master01: %q", left)
	}
	if got := d.exec("master01", "stat -c %a /usr/bin/kubectl; kubectl"); got != "700\nan old one\n" {
		t.Errorf("the old kubectl is %q", got)
	}
	if left := d.exec("node01", looks); left != "" {
		t.Errorf("left on node01: %q", left)
	}
	if left := d.exec("master01", "ctr -n k8s.io images ls -q | grep -v ^sha256: || true"); left != "" {
		t.Errorf("images left on master01: %q", left)
	}
}
