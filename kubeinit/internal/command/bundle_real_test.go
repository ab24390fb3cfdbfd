//go:build integration && packages

package command

import (
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

func TestRealRegistryImageIsImportedWithItsDigestAndPinned(t *testing.T) {
	if !actiontest.InScratchRoot(t) {
		return
	}
	config, err := containerd.Render(containerd.Config{Version: semver.Version{Major: 1, Minor: 6}, Sandbox: "127.0.0.1:5000/k8s/pause:3.10.1"})
	if err := errors.Join(err, actiontest.NewScratchHost().WriteFile(t.Context(), "/tmp/config.toml", config, 0o644)); err != nil {
		t.Fatal(err)
	}
	// Both daemons end with the test's PID namespace.
	actiontest.Shell(t, `printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: /tmp/registry}}\nhttp: {addr: "127.0.0.1:5000"}\n' >/tmp/registry.yaml
		docker-registry serve /tmp/registry.yaml >/tmp/registry.log 2>&1 &
		containerd --config /tmp/config.toml --root /tmp/containerd >/tmp/containerd.log 2>&1 &
		for i in $(seq 120); do ss -Htln | grep -q :5000 && ctr version && exit; sleep 1; done; cat /tmp/*.log; exit 1`)
	const ref, out = "127.0.0.1:5000/k8s/pause:3.10.1", "/tmp/a.bundle"
	index, _ := pushIndex(t, ref)
	mustRun(t, cli.ExitDone, append(pullArgs(t, out, ref), "--pull")...)
	b := must(bundle.Open(out))
	f := b.Of(bundle.Image)[0]
	images := action.Images{Name: f.Name(), SHA256: f.SHA256, Size: f.Size, Refs: f.Images, Open: func() (io.ReadCloser, error) { return b.Content(f) }}
	e := &phase.Executor{Hosts: map[string]host.Host{"node01": actiontest.NewScratchHost()}}
	if result, err := e.Apply(t.Context(), []phase.Step{{ID: "prepare/node01/image", Phase: phase.Prepare, Host: "node01", Action: images}}); err != nil {
		t.Fatalf("%v\n%+v", err, result.Failures)
	}
	if got := actiontest.Shell(t, "ctr -n k8s.io images ls name=="+ref); !strings.Contains(got, index.String()) || !strings.Contains(got, "io.cri-containerd.pinned=pinned") {
		t.Errorf("want %s, pinned:\n%s", index, got)
	}
	actiontest.Shell(t, "ctr plugins ls id==cri | grep -w ok || { cat /tmp/containerd.log; exit 1; }")
}
