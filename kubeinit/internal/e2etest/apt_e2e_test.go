//go:build e2ekube

package e2etest

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// Scripts of the package kubelet, as Debian's tools would write them.
const (
	afterInstall = "#!/bin/sh\nset -e\ndeb-systemd-helper enable kubelet.service\nsystemctl daemon-reload\n"
	beforeRemove = "#!/bin/sh\nset -e\nsystemctl stop kubelet\n"
	afterRemove  = "#!/bin/sh\nset -e\n[ \"$1\" != purge ] || deb-systemd-helper purge kubelet.service\nsystemctl daemon-reload\n"
)

// serveRepository serves an apt repository with a release on the operator's workstation, and adds the repository to
// both hosts.
func (c *cluster) serveRepository(a *kubelab.Assets, port int) {
	c.t.Helper()
	dir := c.t.TempDir()
	version, address := packageVersion(a), fmt.Sprint("192.168.10.250:", port)
	var index bytes.Buffer
	for _, p := range []struct {
		name, depends string
		files         map[string]string
	}{
		{"kubectl", "", nil},
		{"kubelet", "iptables, conntrack", map[string]string{
			"usr/lib/systemd/system/kubelet.service": bundle.Units[bundle.KubeletUnit],
			"DEBIAN/postinst":                        afterInstall, "DEBIAN/prerm": beforeRemove, "DEBIAN/postrm": afterRemove,
		}},
		{"kubeadm", "kubelet, kubectl", map[string]string{
			"usr/lib/systemd/system/kubelet.service.d/10-kubeadm.conf": bundle.Units[bundle.DropIn],
		}},
	} {
		program, err := os.ReadFile(a.Program(p.name))
		if err != nil {
			c.t.Fatal(err)
		}
		files := map[string]string{"usr/bin/" + p.name: string(program)}
		maps.Copy(files, p.files)
		file := c.buildDeb(p.name, version, p.depends, files)
		data, err := os.ReadFile(file)
		if err != nil {
			c.t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, p.name+".deb"), data, 0o644); err != nil {
			c.t.Fatal(err)
		}
		control, err := c.world.Operator().Command(c.t.Context(), "dpkg-deb", "--field", file).Output()
		if err != nil {
			c.t.Fatal(err)
		}
		fmt.Fprintf(&index, "%sFilename: ./%s.deb\nSize: %d\nSHA256: %x\n\n", control, p.name, len(data), sha256.Sum256(data))
	}
	if err := os.WriteFile(filepath.Join(dir, "Packages"), index.Bytes(), 0o644); err != nil {
		c.t.Fatal(err)
	}
	l, err := c.world.Operator().Net().Listen(c.t.Context(), "tcp", address)
	if err != nil {
		c.t.Fatal(err)
	}
	s := &http.Server{Handler: http.FileServer(http.Dir(dir)), ReadHeaderTimeout: time.Minute}
	done := make(chan struct{})
	go func() { // ends when the server is closed
		defer close(done)
		_ = s.Serve(l)
	}()
	c.t.Cleanup(func() {
		_ = s.Close()
		<-done
	})
	for _, host := range []string{"master01", "node01"} {
		if err := c.world.Host(host).WriteFile(c.t.Context(), "/etc/apt/sources.list.d/kubernetes.list", []byte("deb [trusted=yes] http://"+address+"/ ./\n"), 0o644); err != nil {
			c.t.Fatal(err)
		}
	}
}

func packageVersion(a *kubelab.Assets) string { return strings.TrimPrefix(a.Version(), "v") + "-1.1" }

// assertPackagesHeld checks that both hosts have the packages of a release on hold.
func (c *cluster) assertPackagesHeld(a *kubelab.Assets) {
	c.t.Helper()
	want := packageVersion(a)
	for _, host := range []string{"master01", "node01"} {
		if held := c.exec(host, "apt-mark showhold"); held != "kubeadm\nkubectl\nkubelet\n" {
			c.t.Errorf("%s holds %q", host, held)
		}
		if is := c.exec(host, "dpkg-query -W -f '${Version} ' kubeadm kubectl kubelet"); is != strings.Repeat(want+" ", 3) {
			c.t.Errorf("%s has %q, want %s", host, is, want)
		}
	}
}

// importImages gives both hosts the images of a release, because the laboratory has no registry.
func (c *cluster) importImages(a *kubelab.Assets) {
	c.t.Helper()
	for _, ref := range a.Images() {
		var image bytes.Buffer
		if err := a.WriteImage(&image, ref); err != nil {
			c.t.Fatal(err)
		}
		for _, host := range []string{"master01", "node01"} {
			cmd := c.world.Host(host).Command(c.t.Context(), "ctr", "-n", "k8s.io", "images", "import", "-")
			cmd.Stdin = bytes.NewReader(image.Bytes())
			if out, err := cmd.CombinedOutput(); err != nil {
				c.t.Fatalf("%s on %s: %v: %s", ref, host, err, out)
			}
		}
	}
}

func TestAptUpgradesHeldPackages(t *testing.T) {
	c := newBareHosts(t, "1.35", "  source: apt\n", "rm -f /etc/apt/sources.list", "")
	c.serveRepository(c.world.Assets(), 80)
	c.mustKubeinit("apply", "--yes")
	next, err := c.world.Assets().Release(t.Context(), "1.36")
	if err != nil {
		t.Fatal(err)
	}
	c.writeTwoHosts("1.36", "  source: apt\n")
	if code, out := c.kubeinit("upgrade", "--yes"); code != 3 || !strings.Contains(out, "add the repository to each node and run apt-get update") {
		t.Errorf("without the repository of the new version: exit code %d\n%s", code, out)
	}
	c.assertPackagesHeld(c.world.Assets())
	c.serveRepository(next, 81)
	for _, host := range []string{"master01", "node01"} {
		c.exec(host, "apt-get update") // as the refusal says
	}
	c.importImages(next)
	t.Log(c.mustKubeinit("upgrade", "--yes"))
	c.assertPackagesHeld(next)
	if got := c.kubectl("get", "nodes", "-o", "jsonpath={.items[*].status.nodeInfo.kubeletVersion}"); got != next.Version()+" "+next.Version() {
		t.Errorf("kubelets: %s", got)
	}
	if out := c.mustKubeinit("apply", "--yes"); !strings.Contains(out, " 0 changes") {
		t.Errorf("apply afterwards:\n%s", out)
	}
}

func TestAptInstallsAndRemovesPackages(t *testing.T) {
	c := newBareHosts(t, "", "  source: apt\n", "rm -f /etc/apt/sources.list", "")
	c.serveRepository(c.world.Assets(), 80)
	c.before = c.snapshots()
	c.mustKubeinit("apply", "--yes")
	c.assertConverged()
	c.assertPackagesHeld(c.world.Assets())
	c.mustKubeinit("reset", "--yes")
	c.assertCleanExceptPackageState()
	for _, host := range []string{"master01", "node01"} {
		if has := c.exec(host, "dpkg-query -W -f '${Package} ${db:Status-Status}\n' | grep ^kube; apt-mark showhold; ls /usr/bin/kube* 2>/dev/null; true"); has != "" {
			t.Errorf("%s still has %q", host, has)
		}
		if has := c.exec(host, "containerd --version"); !strings.HasPrefix(has, "containerd ") {
			t.Errorf("%s lost its container runtime", host)
		}
	}
}
