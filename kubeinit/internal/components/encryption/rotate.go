package encryption

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"sync"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Rings reads and updates the key rings of all control planes.
type Rings struct {
	api    *kube.Client
	inv    *inventory.Inventory
	random io.Reader

	mu        sync.Mutex // guards generated
	generated *ring      // the ring that this run has generated for a cluster without a ring; all control planes get this ring
}

// NewRings returns the key rings of the control planes of inv. New keys are read from random.
func NewRings(api *kube.Client, inv *inventory.Inventory, random io.Reader) *Rings {
	return &Rings{api: api, inv: inv, random: random}
}

// Install returns the action that writes the key ring to a control plane that lacks the ring.
func (r *Rings) Install() phase.Action { return &installRing{r} }

// Rewrite returns the action that encrypts the Secrets that are still stored in plaintext.
func (r *Rings) Rewrite() phase.Action { return &rewriteSecrets{r} }

// latest returns the most advanced ring among the control planes, or nil if no control plane has a ring. The rings differ
// if a run was interrupted while it distributed a stage.
func (r *Rings) latest(ctx context.Context) (*ring, error) {
	var found *ring
	for _, h := range r.api.Hosts() {
		text, err := h.ReadFile(ctx, File)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		stored, err := decodeRing(text)
		if err != nil {
			return nil, cli.Hint(fmt.Errorf("%s: %s: %w", h.Name(), File, err), "copy the file from another control plane")
		}
		if found == nil || stored.stage() > found.stage() {
			found = &stored
		}
	}
	return found, nil
}

// ringToInstall returns the ring for a control plane that lacks the file: the latest ring of the other control planes, or else
// a new ring. If the cluster runs already, a new ring starts at stage 1 (Plain), because not all API servers have the key yet.
func (r *Rings) ringToInstall(ctx context.Context) (ring, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	found, err := r.latest(ctx)
	if err != nil {
		return ring{}, err
	}
	if found != nil {
		return *found, nil
	}
	if r.generated == nil {
		key, err := newKey(r.random, 1)
		if err != nil {
			return ring{}, err
		}
		clusterExists, err := r.api.InitialisedElsewhere(ctx, "") // the empty name excludes no control plane
		if err != nil {
			return ring{}, err
		}
		r.generated = &ring{Keys: []ringKey{key}, Plain: clusterExists}
	}
	return *r.generated, nil
}

// distribute puts a ring on every control plane, and waits until every API server has loaded the ring.
func (r *Rings) distribute(ctx context.Context, keys ring, log func(string)) error {
	text, err := keys.encode()
	if err != nil {
		return err
	}
	for _, h := range r.api.Hosts() {
		if old, err := h.ReadFile(ctx, File); err == nil && bytes.Equal(old, text) {
			continue
		}
		if err := h.WriteFile(ctx, File, text, 0o600); err != nil {
			return err
		}
	}
	for _, h := range r.api.Hosts() {
		if err := kube.Poll(ctx, kube.ReadyTimeout, func() error { return r.checkLoaded(ctx, h, text) }); err != nil {
			return err
		}
		log(h.Name() + " has loaded the keys")
	}
	return nil
}

// loadedScript checks which file an API server has loaded. The server polls every minute
// (EncryptionConfigFileChangePollDuration) and reports the digest in its metrics.
const loadedScript = `kubectl --kubeconfig "$1" --server "$2" --request-timeout 15s get --raw /metrics |
grep '^apiserver_encryption_config_controller_last_config_info{' | grep -qF ",hash=\"sha256:$3\""`

// checkLoaded returns an error unless the API server on h has loaded the configuration text.
func (r *Rings) checkLoaded(ctx context.Context, h host.Host, text []byte) error {
	server := "https://" + netip.AddrPortFrom(r.inv.Host(h.Name()).NodeIP, kubeadm.APIPort).String()
	_, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", loadedScript, "kubeinit-loaded", kube.AdminConf, server, fmt.Sprintf("%x", sha256.Sum256(text))}})
	if _, ran := errors.AsType[*host.ExitError](err); ran {
		return fmt.Errorf("%s: the API server has not loaded %s", h.Name(), File)
	}
	return err
}

// rewriteScript rewrites every Secret unchanged. The data passes through a pipe and is never
// logged.
const rewriteScript = `kubectl --kubeconfig "$1" --request-timeout 0 get secrets --all-namespaces -o name | grep -q . || exit 0
kubectl --kubeconfig "$1" --request-timeout 0 get secrets --all-namespaces -o json | kubectl --kubeconfig "$1" --request-timeout 0 replace -f - >/dev/null`

// rewriteTries limits retries after a Secret was changed or deleted concurrently.
const rewriteTries = 10

// finish advances a ring from any stage to the last, and distributes each stage. current.Old marks stage 2, in which
// finish rewrites all Secrets, so that the next stage can drop the old key.
func (r *Rings) finish(ctx context.Context, current ring, log func(string)) error {
	for {
		if err := r.distribute(ctx, current, log); err != nil {
			return err
		}
		if current.isFinal() {
			return nil
		}
		if current.Old {
			if err := r.rewrite(ctx, log); err != nil {
				return err
			}
		}
		current = current.next()
	}
}

// rewrite has the API servers store every Secret again, which encrypts the Secret with the first key. It retries a failed script.
func (r *Rings) rewrite(ctx context.Context, log func(string)) error {
	log("rewriting all Secrets")
	for try := range kube.Attempts(ctx, kube.RetryInterval) {
		h, err := r.api.ReadyControlPlane(ctx)
		if err != nil {
			return err
		}
		_, err = host.RunUnit(ctx, h, "secrets-rewrite", host.Command{Args: []string{"sh", "-c", rewriteScript, "kubeinit-rewrite", kube.AdminConf}, Secret: true})
		// Only an exit status of the script is worth a retry. Success and any other error end the loop.
		if _, ran := errors.AsType[*host.ExitError](err); !ran || try == rewriteTries {
			return err
		}
	}
	return ctx.Err()
}

// Rotate gives the API servers a new key, rewrites all Secrets with it and drops the old key.
// An interrupted rotation resumes.
func Rotate(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, random io.Reader, log func(string)) error {
	api := kube.NewClient(inv, hosts, "")
	r := NewRings(api, inv, random)
	if _, err := api.ReadyControlPlane(ctx); err != nil {
		return err
	}
	current, err := r.latest(ctx)
	if err != nil {
		return err
	}
	if current == nil {
		return cli.Hint(errors.New("secrets are not encrypted"), "set encryptSecrets: true in the inventory, then run kubeinit apply")
	}
	if current.isFinal() { // otherwise the previous rotation resumes
		key, err := newKey(random, current.Keys[0].Number+1)
		if err != nil {
			return err
		}
		current = &ring{Keys: []ringKey{current.Keys[0], key}} // stage 1: the old key still comes first, and so encrypts
	}
	return r.finish(ctx, *current, log)
}
