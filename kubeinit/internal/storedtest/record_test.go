package storedtest

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"debug/elf"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

var record = flag.String("record", "", "record the data of this source tree as that of the release `VERSION`")

// TestRecord checks that this source tree can be recorded with every file that a release has. With -record, it keeps the
// data as testdata/VERSION.zip. It never replaces the data of a release.
func TestRecord(t *testing.T) {
	dir := t.TempDir()
	ca := kubetest.NewCA(t).PEM()
	write(t, ca, dir, "ca.crt")
	recordBundle(t, dir)
	recordInventories(t, dir)
	for _, name := range clusters {
		recordCluster(t, dir, name, ca)
	}
	write(t, read(t, "../output/report/testdata/report.json"), dir, "report.json")
	recordBackup(t, dir, ca)
	recordLentNode(t, dir, ca)
	recordTenant(t, dir)

	for _, name := range must(filepath.Glob("testdata/*.zip"))(t) {
		earlier := must(zip.OpenReader(name))(t)
		for _, f := range earlier.File {
			if _, err := os.Stat(filepath.Join(dir, f.Name)); err != nil {
				t.Errorf("%s has %s, which is no longer recorded", name, f.Name)
			}
		}
		check(t, earlier.Close())
	}
	if *record == "" || t.Failed() {
		return
	}
	file := must(os.OpenFile(filepath.Join("testdata", *record+".zip"), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600))(t)
	archive := zip.NewWriter(file)
	check(t, errors.Join(archive.AddFS(os.DirFS(dir)), archive.Close(), file.Close()))
}

func write(t *testing.T, data []byte, path ...string) {
	t.Helper()
	file := filepath.Join(path...)
	check(t, os.MkdirAll(filepath.Dir(file), 0o750))
	check(t, os.WriteFile(file, data, 0o600))
}

// recordInventories copies the inventories that the release documents, each with the values that the release reads from it.
func recordInventories(t *testing.T, dir string) {
	for name, file := range map[string]string{
		"reference": "../model/inventory/testdata/reference.yaml",
		"full":      "../model/inventory/testdata/full.yaml",
		"example":   "../../../examples/kubernetes/cluster.yaml",
	} {
		write(t, read(t, file), dir, "inventories", name+".yaml")
		write(t, must(json.Marshal(parse(t, file)))(t), dir, "inventories", name+".json")
	}
}

// recordBundle runs kubeinit bundle create. The programs are bare ELF headers for s390x, which kubeinit does not try to run.
func recordBundle(t *testing.T, dir string) {
	parts := t.TempDir()
	header := elf.Header64{Type: uint16(elf.ET_EXEC), Machine: uint16(elf.EM_S390), Version: uint32(elf.EV_CURRENT), Ehsize: 64}
	copy(header.Ident[:], elf.ELFMAG+"\x02\x02\x01") // 64 bits, big-endian, version 1
	for _, name := range []string{"kubeadm", "kubelet", "kubectl", "containerd", "containerd-shim-runc-v2", "ctr", "runc", "bridge"} {
		write(t, append(must(binary.Append(nil, binary.BigEndian, header))(t), name...), parts, "bin", name)
	}
	const deb = "conntrack_1.4.7-1_s390x.deb"
	write(t, []byte("!<arch>\ndebian-binary   "), parts, deb)

	const index = `[{"RepoTags":["` + pauseImage + `"]}]`
	var image bytes.Buffer
	archive := tar.NewWriter(&image)
	check(t, archive.WriteHeader(&tar.Header{Name: "manifest.json", Size: int64(len(index)), Mode: 0o644}))
	must(io.WriteString(archive, index))(t)
	check(t, archive.Close())
	write(t, image.Bytes(), parts, "pause.tar")

	create := exec.CommandContext(t.Context(), "go", "run", "../..",
		"bundle", "create", "--version", kubernetes, "--arch", "s390x", "--containerd-version", "2.1.4",
		"--binaries", filepath.Join(parts, "bin"), "--deb", filepath.Join(parts, deb), "--image", filepath.Join(parts, "pause.tar"),
		"--out", filepath.Join(dir, "cluster.bundle"))
	if out, err := create.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

// recordCluster installs a cluster. It records the plan, and each host before and after the installation.
func recordCluster(t *testing.T, dir, name string, ca []byte) {
	inv := parse(t, "testdata", name+".yaml")
	d := decide(inv, nil)
	machines, hosts := map[string]*machine{}, map[string]host.Host{}
	for _, h := range inv.Hosts {
		m := newMachine(h.Name, ca)
		machines[h.Name], hosts[h.Name] = m, m
		write(t, []byte(m.Snapshot()), dir, name, h.Name+".before")
	}
	e := &phase.Executor{Hosts: hosts, Parallel: 1}
	var planned []plan.Step
	for _, s := range must(e.Plan(t.Context(), installation(t, dir, inv, d, hosts)))(t).Steps {
		step := plan.Step{ID: s.ID}
		for _, c := range s.Changes {
			step.Changes = append(step.Changes, plan.Change{What: c.What, From: c.From, To: c.To})
		}
		planned = append(planned, step)
	}
	if name == clusters[0] { // one plan is enough
		write(t, must(plan.NewFile(d, planned).Encode())(t), dir, "plan.json")
	}
	must(e.Apply(t.Context(), installation(t, dir, inv, d, hosts)))(t)
	for _, m := range machines {
		write(t, []byte(m.Snapshot()), dir, name, m.Name()+".after")
	}
}
