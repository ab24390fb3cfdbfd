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

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
	"github.com/planetmesh/planetmesh/kubeinit/internal/bundle"
)

// Scripts of the package kubelet, as Debian's tools would write them.
const (
	afterInstall = "#!/bin/sh\nset -e\ndeb-systemd-helper enable kubelet.service\nsystemctl daemon-reload\n"
	beforeRemove = "#!/bin/sh\nset -e\nsystemctl stop kubelet\n"
	afterRemove  = "#!/bin/sh\nset -e\n[ \"$1\" != purge ] || deb-systemd-helper purge kubelet.service\nsystemctl daemon-reload\n"
)

// newRepository makes packages of the laboratory's programs, with what the real
// ones have beside these, and serves them at a port in the operator's network, of which
// it tells both hosts.
func (d *desk) newRepository(a *kubelab.Assets, port int) {
	d.t.Helper()
	dir := d.t.TempDir()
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
			d.t.Fatal(err)
		}
		files := map[string]string{"usr/bin/" + p.name: string(program)}
		maps.Copy(files, p.files)
		file := d.deb(p.name, version, p.depends, files)
		data, err := os.ReadFile(file)
		if err != nil {
			d.t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, p.name+".deb"), data, 0o644); err != nil { //nolint:gosec // no secret
			d.t.Fatal(err)
		}
		control, err := d.world.Operator().Command(d.t.Context(), "dpkg-deb", "--field", file).Output()
		if err != nil {
			d.t.Fatal(err)
		}
		fmt.Fprintf(&index, "%sFilename: ./%s.deb\nSize: %d\nSHA256: %x\n\n", control, p.name, len(data), sha256.Sum256(data))
	}
	if err := os.WriteFile(filepath.Join(dir, "Packages"), index.Bytes(), 0o644); err != nil { //nolint:gosec // no secret
		d.t.Fatal(err)
	}
	l, err := d.world.Operator().Net().Listen(d.t.Context(), "tcp", address)
	if err != nil {
		d.t.Fatal(err)
	}
	s := &http.Server{Handler: http.FileServer(http.Dir(dir)), ReadHeaderTimeout: time.Minute}
	done := make(chan struct{})
	go func() { // ends when the server is closed
		defer close(done)
		_ = s.Serve(l)
	}()
	d.t.Cleanup(func() {
		_ = s.Close()
		<-done
	})
	for _, host := range []string{"master01", "node01"} {
		if err := d.world.Host(host).WriteFile(d.t.Context(), "/etc/apt/sources.list.d/kubernetes.list", []byte("deb [trusted=yes] http://"+address+"/ ./\n"), 0o644); err != nil {
			d.t.Fatal(err)
		}
	}
}

func packageVersion(a *kubelab.Assets) string { return strings.TrimPrefix(a.Version(), "v") + "-1.1" }

// holds checks that both hosts have the packages of a release, and keep them.
func (d *desk) holds(a *kubelab.Assets) {
	d.t.Helper()
	want := packageVersion(a)
	for _, host := range []string{"master01", "node01"} {
		if held := d.exec(host, "apt-mark showhold"); held != "kubeadm\nkubectl\nkubelet\n" {
			d.t.Errorf("%s holds %q", host, held)
		}
		if is := d.exec(host, "dpkg-query -W -f '${Version} ' kubeadm kubectl kubelet"); is != strings.Repeat(want+" ", 3) {
			d.t.Errorf("%s has %q, want %s", host, is, want)
		}
	}
}

// pull stands in for a registry: it gives both hosts the images of a release.
func (d *desk) pull(a *kubelab.Assets) {
	d.t.Helper()
	for _, ref := range a.Images() {
		var image bytes.Buffer
		if err := a.WriteImage(&image, ref); err != nil {
			d.t.Fatal(err)
		}
		for _, host := range []string{"master01", "node01"} {
			c := d.world.Host(host).Command(d.t.Context(), "ctr", "-n", "k8s.io", "images", "import", "-")
			c.Stdin = bytes.NewReader(image.Bytes())
			if out, err := c.CombinedOutput(); err != nil {
				d.t.Fatalf("%s on %s: %v: %s", ref, host, err, out)
			}
		}
	}
}

func TestAptUpgradesPackagesThatAreHeld(t *testing.T) {
	d := newBareDeskOf(t, "1.35", "  source: apt\n", "rm -f /etc/apt/sources.list", "")
	d.newRepository(d.world.Assets(), 80)
	d.mustKubeinit("apply", "--yes")
	next, err := d.world.Assets().Release(t.Context(), "1.36")
	if err != nil {
		t.Fatal(err)
	}
	d.writeTwoHosts("1.36", "  source: apt\n")
	if code, out := d.kubeinit("upgrade", "--yes"); code != 3 || !strings.Contains(out, "add the repository to each node and run apt-get update") {
		t.Errorf("without the repository of the new version: exit code %d\n%s", code, out)
	}
	d.holds(d.world.Assets())
	d.newRepository(next, 81)
	for _, host := range []string{"master01", "node01"} {
		d.exec(host, "apt-get update") // as the refusal says
	}
	d.pull(next)
	t.Log(d.mustKubeinit("upgrade", "--yes"))
	d.holds(next)
	if got := d.kubectl("get", "nodes", "-o", "jsonpath={.items[*].status.nodeInfo.kubeletVersion}"); got != next.Version()+" "+next.Version() {
		t.Errorf("kubelets: %s", got)
	}
	if out := d.mustKubeinit("apply", "--yes"); !strings.Contains(out, " 0 changes") {
		t.Errorf("apply afterwards:\n%s", out)
	}
}

func TestAptBringsPackages(t *testing.T) {
	d := newBareDesk(t, "  source: apt\n", "rm -f /etc/apt/sources.list", "")
	d.newRepository(d.world.Assets(), 80)
	d.before = d.snapshots()
	d.mustKubeinit("apply", "--yes")
	d.complete()
	d.holds(d.world.Assets())
	d.mustKubeinit("reset", "--yes")
	d.asBefore()
	for _, host := range []string{"master01", "node01"} {
		if has := d.exec(host, "dpkg-query -W -f '${Package} ${db:Status-Status}\n' | grep ^kube; apt-mark showhold; ls /usr/bin/kube* 2>/dev/null; true"); has != "" {
			t.Errorf("%s still has %q", host, has)
		}
		if has := d.exec(host, "containerd --version"); !strings.HasPrefix(has, "containerd ") {
			t.Errorf("%s lost its container runtime", host)
		}
	}
}
