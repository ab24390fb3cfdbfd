package steps

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/encryption"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// maxOptionFile limits the size of a file that an option names. An audit policy, for example, has a few kilobytes.
const maxOptionFile = 1 << 20

// options copies the inventory's options for the API server and the kubelet into b.cluster, from which kubeadm is configured.
//
// Some API server options name a local file, such as an audit policy. options adds the steps that put these files on every
// control plane before its API server starts. An API server reads most of these files only at its start. The name of each
// file therefore contains a hash of its content: new content changes a flag, which restarts the API server.
func (b *Builder) options() {
	settings := b.in.Inventory.Cluster
	texts := map[string][]byte{} // the content of the files, by flag
	for _, name := range slices.Sorted(maps.Keys(settings.APIServer)) {
		from, isText := settings.APIServer[name].(string)
		if !isText || !inventory.APIServerFile(name) {
			continue
		}
		text, err := plaintext.ReadFile(from, maxOptionFile)
		if err != nil {
			b.fail(cli.Hint(fmt.Errorf("cluster.apiServer.%s: %s: %w", name, from, err), "name an existing file; a relative path starts at the inventory's directory"))
			continue
		}
		texts[name] = text
	}
	options, err := kubeadm.WithAnonymousLimit(settings.APIServer, texts)
	if err != nil {
		b.fail(fmt.Errorf("cluster.apiServer.authentication-config: %s: %w", settings.APIServer["authentication-config"], err))
	}
	files := map[string]string{}    // the path on the hosts, by flag
	contents := map[string][]byte{} // by that path
	for name, text := range texts {
		files[name] = fmt.Sprintf("%s/%s-%.8x", kubeadm.OptionDir, name, sha256.Sum256(text))
		contents[files[name]] = text
	}
	b.cluster.APIServer = kubeadm.Flags(options, files)
	b.cluster.LimitAnonymous = true
	b.cluster.Kubelet = settings.Kubelet
	b.encryption()
	for _, h := range b.in.Inventory.With(inventory.ControlPlane) {
		anonymous := action.File{Path: kubeadm.AnonymousFile, Content: []byte(kubeadm.AnonymousConfig)}
		b.steps.Add(phase.Decide, h.Name, path.Base(anonymous.Path), anonymous, hostPrepared(h.Name)...)
		for _, file := range slices.Sorted(maps.Keys(contents)) {
			write := action.File{Path: file, Content: contents[file], Secret: true}
			b.steps.Add(phase.Decide, h.Name, path.Base(file), write, hostPrepared(h.Name)...)
		}
		if settings.APIServer["audit-policy-file"] != nil {
			dir := path.Dir(inventory.AuditLog)
			b.steps.Add(phase.Decide, h.Name, "audit", action.Command{
				Name:     "directory of the audit log",
				Unless:   []string{"test", "-d", dir},
				Do:       [][]string{{"install", "-d", "-m", "0700", dir}},
				Rollback: [][]string{{"sh", "-c", "rm -rf " + dir + "; rmdir " + path.Dir(dir) + " 2>/dev/null; true"}},
			}, hostPrepared(h.Name)...)
		}
	}
}

// reconfigureOptions adds the steps that apply the inventory's options to running components: first to the API servers and
// the controller managers, and then to the kubelets and kube-proxy. The steps change one host at a time, each after the
// previous host is ready, and begin after the step with the ID last. The result is the ID of the last step that restarts a
// control-plane component.
func (b *Builder) reconfigureOptions(last string) string {
	first := b.controlPlanes()[0].Name
	for _, h := range b.controlPlanes() {
		for _, component := range []kubeadm.Component{kubeadm.APIServer, kubeadm.ControllerManager} {
			flags := &podOptions{api: b.api, cluster: b.cluster, of: h, component: component}
			last = b.steps.Add(phase.Policy, h.Name, "options-"+string(component), flags, last)
			// No other step may run while an API server restarts, because the API can be down meanwhile.
			b.steps.Last().Exclusive = component == kubeadm.APIServer
		}
	}
	if b.encrypts() { // After the steps above, every API server has the key.
		last = b.steps.Add(phase.Policy, first, "encrypted", encryption.NewRings(b.api, b.in.Inventory, b.in.Random).Rewrite(), last)
	}
	// A queue orders these steps instead of Needs, so that a node that fails to join does not block the other nodes.
	oneAtATime := newQueue()
	for _, h := range b.in.Inventory.Nodes() {
		b.steps.Add(phase.Policy, h.Name, "options-kubelet", &kubeletOptions{cluster: b.cluster, queue: oneAtATime}, last, b.joined(h))
	}
	b.steps.Add(phase.Policy, first, "options-kube-proxy", &configMap{
		api: b.api, name: "kube-proxy", key: "config.conf", amend: b.cluster.AmendProxy, daemons: "kube-proxy",
	}, last)
	return last
}

func changesOf(diffs []kubeadm.Difference) []phase.Change {
	var out []phase.Change
	for _, d := range diffs {
		out = append(out, phase.Change{What: d.What, From: d.From, To: d.To})
	}
	return out
}

// encryption adds the steps that install the keys with which the API servers encrypt Secrets, before the API servers start.
// A restore installs the keys of the backup instead.
func (b *Builder) encryption() {
	if b.backup != nil {
		b.restoreKeys()
		return
	}
	if !b.encrypts() {
		return
	}
	r := encryption.NewRings(b.api, b.in.Inventory, b.in.Random)
	for _, h := range b.in.Inventory.With(inventory.ControlPlane) {
		b.steps.Add(phase.Decide, h.Name, "encryption", r.Install(), hostPrepared(h.Name)...)
	}
	b.cluster.Encryption = encryption.File
}

func (b *Builder) encrypts() bool {
	return b.in.Inventory.Cluster.EncryptSecrets || b.in.EncryptSecrets
}

// EncryptsByDefault reports whether a cluster encrypts its Secrets without encryptSecrets: true. A new cluster does, unless
// the inventory declines. So does a cluster that has keys, which each further control plane needs.
func EncryptsByDefault(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, isNew bool) (bool, error) {
	if isNew && !inv.Cluster.PlainSecrets {
		return true, nil
	}
	for _, h := range kube.NewClient(inv, hosts, "").Hosts() {
		if _, err := h.Stat(ctx, encryption.File); !errors.Is(err, fs.ErrNotExist) {
			return err == nil, err
		}
	}
	return false, nil
}
