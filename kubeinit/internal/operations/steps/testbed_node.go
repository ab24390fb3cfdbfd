package steps

import (
	"bytes"
	"context"
	"crypto/sha256"
	"debug/buildinfo"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/tenant"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/isolation"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

// A node of a test bed needs two things. The first is the container image of planet-agent, which comes from no registry:
// kubeinit builds the image from the binary, and imports it into containerd. The second is the isolation of tenants, which
// consists of a CNI plug-in and a daemon. Both run the kubeinit binary, and read the same configuration file.

// AgentImage is the image of planet-agent in the manifest. Its tag is fixed, and points on each node to the build that was
// imported there last. A tag with the build's hash would not work in the manifest. A new build would stop the agents of lent
// servers and of skipped hosts, which lack that build, and nodes of two CPU architectures could not share a DaemonSet.
const AgentImage = agentRepository + ":installed"

const agentRepository = "localhost/" + planetapi.Agent

// NewAgentArchive makes the image of a build of planet-agent, tagged with the build's hash. The archive is kept in memory.
func NewAgentArchive(p Program) (action.Images, error) {
	r, err := p.Open()
	if err != nil {
		return action.Images{}, err
	}
	defer r.Close()
	program, err := io.ReadAll(r)
	if err != nil {
		return action.Images{}, err
	}
	info, err := buildinfo.Read(bytes.NewReader(program))
	if err != nil {
		return action.Images{}, err
	}
	arch := ""
	for _, s := range info.Settings {
		if s.Key == "GOARCH" {
			arch = s.Value
		}
	}
	ref := fmt.Sprintf("%s:%.8x", agentRepository, sha256.Sum256(program))
	archive, err := bundle.ProgramImage(ref, arch, planetapi.Agent, program)
	return action.Images{
		Name: planetapi.Agent, SHA256: fmt.Sprintf("%x", sha256.Sum256(archive)), Size: int64(len(archive)), Refs: []string{ref},
		Open: func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(archive)), nil },
	}, err
}

// The shell scripts that manage the images of planet-agent on a node.
const (
	// ctrFunc defines the shell function c, which runs ctr in the containerd namespace of Kubernetes.
	ctrFunc = `c() { ctr -n k8s.io "$@"; }; `
	// removeImages removes the tags of planet-agent, except those that match the pattern $keep.
	removeImages = `for i in $(c images ls -q | grep '^` + agentRepository + `:' | grep -vxE "$keep"); do c images rm "$i"; done`
	// retagScript points AgentImage to the image $1, and stops the containers of the previous build; the kubelet starts them
	// again. The script sets the label planetmesh.io/build last, so the label shows that the script has finished.
	retagScript = ctrFunc + `set -e; c images tag --force "$1" ` + AgentImage + `
for id in $(c containers ls -q 'labels."io.kubernetes.pod.namespace"==` + planetapi.Namespace + `,labels."io.cri-containerd.kind"==container'); do
	c tasks kill "$id" 2>/dev/null || true
done
keep="$1|` + AgentImage + `"; ` + removeImages + `
c images label ` + AgentImage + ` io.cri-containerd.pinned=pinned planetmesh.io/build="${1##*:}"`
	// taggedScript succeeds if retagScript has finished for the image $1.
	taggedScript = ctrFunc + `c images ls -q "name==` + AgentImage + `,labels.\"planetmesh.io/build\"==${1##*:}" | grep -q .`
)

// agentImage imports the image of planet-agent on a node.
func (b *Builder) agentImage(h *inventory.Host) {
	if !b.in.Inventory.Cluster.Testbed {
		return
	}
	archive, ok := b.in.Agent[h.Name]
	if !ok {
		b.fail(fmt.Errorf("%s: no image of %s", h.Name, planetapi.Agent))
		return
	}
	ref := archive.Refs[0]
	b.steps.Add(phase.Prepare, h.Name, "planet-agent", archive)
	b.steps.Add(phase.Prepare, h.Name, "planet-agent-tag", action.Command{
		Name:     "tag " + ref + " as " + AgentImage + ", and restart the node's planet-agent",
		Unless:   []string{"sh", "-c", taggedScript, "kubeinit-tagged", ref},
		Do:       [][]string{{"sh", "-c", retagScript, "kubeinit-tag", ref}},
		Rollback: [][]string{{"sh", "-c", ctrFunc + "c images rm " + AgentImage + " 2>/dev/null; true"}},
	})
}

// tenantPlugin adds the steps that install the CNI plug-in that isolates tenants. They wait for the steps in before.
// The result has the IDs that the step of the CNI configuration must wait for.
func (b *Builder) tenantPlugin(h *inventory.Host, before []string) []string {
	if !b.in.Inventory.Cluster.Testbed {
		return nil
	}
	p := b.in.Program(h.Name)
	program := b.steps.Add(phase.PodNet, h.Name, "program",
		action.Upload{Path: p.Path(), SHA256: p.SHA256, Size: p.Size, Open: p.Open, SkipBackup: true}, before...)
	config := b.steps.Add(phase.PodNet, h.Name, "tenants.json", tenantConfig{b.tenantConfig(h)}, program)
	plugin := action.File{Path: isolation.PluginFile, Content: isolation.PluginScript(p.Path()), Mode: 0o755}
	return []string{b.steps.Add(phase.PodNet, h.Name, "tenant-plugin", plugin, config)}
}

// tenantConfig returns the configuration file of a node's tenant isolation.
func (b *Builder) tenantConfig(h *inventory.Host) action.File {
	return action.File{Path: isolation.ConfigFile, Content: isolation.ConfigOf(b.in.Inventory, b.in.Decisions, h).JSON(), Unit: isolation.Unit}
}

// tenantConfig is the action that writes the configuration file, without which neither the plug-in nor the daemon runs.
type tenantConfig struct{ action.File }

// Apply writes the file. If the file is new, Apply first records a rollback command in the journal, so that a reset removes
// the nftables tables of the plug-in and the daemon.
func (t tenantConfig) Apply(ctx context.Context, h host.Host, log func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	if _, err = h.Stat(ctx, t.Path); errors.Is(err, fs.ErrNotExist) {
		err = intent.Keep(ctx, journal.Before{Type: journal.TypeCommand, Name: "tables of tenants", Commands: [][]string{{"sh", "-c", isolation.CleanScript}}})
	}
	if err != nil {
		return err
	}
	return t.File.Apply(ctx, h, log)
}

// tenantUnits adds the steps that start the isolation daemon of a node, and the timer that expires tenants on a control plane.
// Without a test bed, it adds the step that removes the test bed from the node. conflist is the ID of the step that writes
// the CNI configuration.
func (b *Builder) tenantUnits(h *inventory.Host, conflist string) {
	if !b.in.Inventory.Cluster.Testbed {
		b.steps.Add(phase.PodNet, h.Name, "testbed", &noTestbedNode{api: b.api, lent: b.in.Owner != nil, Command: action.Command{
			Name:   "no test bed on the node",
			Unless: []string{"test", "!", "-e", isolation.ConfigFile},
			Do:     [][]string{{"sh", "-c", removeTestbedScript}},
		}}, conflist)
		return
	}
	// start adds the steps that write the files of a unit and start the unit. A change of config restarts the unit.
	start := func(name string, config []byte, files ...action.File) {
		needs := []string{conflist}
		for i := range files {
			files[i].Unit = name
			needs = append(needs, b.steps.Add(phase.PodNet, h.Name, path.Base(files[i].Path), files[i], conflist))
		}
		unit := action.Unit{Name: name, Files: files, Version: string(config), Enabled: action.Yes, Active: action.Yes}
		shortName := strings.TrimPrefix(strings.TrimSuffix(name, path.Ext(name)), "kubeinit-")
		b.steps.Add(phase.PodNet, h.Name, shortName, unit, needs...)
	}
	program := b.in.Program(h.Name).Path()
	start(isolation.Unit, b.tenantConfig(h).Content, action.File{Path: isolation.UnitFile, Content: isolation.UnitText(program)})
	if h.Is(inventory.ControlPlane) {
		service, timer := tenant.ExpiryUnits(program)
		start(tenant.ExpiryTimer, nil, action.File{Path: tenant.ExpiryServiceFile, Content: service}, action.File{Path: tenant.ExpiryTimerFile, Content: timer})
	}
}

// removeTestbedScript removes the test bed from a node. It removes the configuration file last, so that an interrupted
// run is repeated.
const removeTestbedScript = ctrFunc + `for u in ` + isolation.Unit + ` ` + tenant.ExpiryTimer + ` ` + tenant.ExpiryService + `; do systemctl disable --now $u 2>/dev/null; done
set -e
rm -f ` + isolation.PluginFile + ` ` + isolation.UnitFile + ` ` + tenant.ExpiryTimerFile + ` ` + tenant.ExpiryServiceFile + `
systemctl daemon-reload
sh -c '` + isolation.CleanScript + `'
keep=none; ` + removeImages + `
rm ` + isolation.ConfigFile

// noTestbedNode removes the test bed from a node.
type noTestbedNode struct {
	action.Command
	api  *kube.Client
	lent bool // the node is lent and cannot list tenants; the operator's run has checked that there are none
}

// Observe fails while there are tenants. A plan therefore fails before any node loses its plug-in.
func (n *noTestbedNode) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	if _, err := h.Stat(ctx, isolation.ConfigFile); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	changes := []phase.Change{{What: "isolation of tenants and image of " + planetapi.Agent, From: "installed", To: "removed"}}
	if n.lent {
		return changes, nil
	}
	return changes, checkNoTenants(ctx, n.api)
}
