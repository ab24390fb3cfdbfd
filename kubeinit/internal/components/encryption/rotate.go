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

	mu   sync.Mutex
	made *ring // by this run, for a cluster that had none
}

// NewRings returns the key rings of the control planes of inv. New keys are read from random.
func NewRings(api *kube.Client, inv *inventory.Inventory, random io.Reader) *Rings {
	return &Rings{api: api, inv: inv, random: random}
}

// Install returns the action that writes the key ring to a control plane that has none.
func (r *Rings) Install() phase.Action { return &installRing{r} }

// Rewrite returns the action that encrypts the Secrets that are still stored in plaintext.
func (r *Rings) Rewrite() phase.Action { return &rewriteSecrets{r} }

// latest returns the ring with the highest stage, or nil if no control plane has one.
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
		one, err := decodeRing(text)
		if err != nil {
			return nil, cli.Hint(fmt.Errorf("%s: %s: %w", h.Name(), File, err), "copy the file from another control plane")
		}
		if found == nil || one.stage() > found.stage() {
			found = &one
		}
	}
	return found, nil
}

// forNew returns the ring for a control plane that has none: that of the others, or a new one.
// A running cluster keeps writing plaintext at first.
func (r *Rings) forNew(ctx context.Context) (ring, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	found, err := r.latest(ctx)
	if err != nil {
		return ring{}, err
	}
	if found != nil {
		return *found, nil
	}
	if r.made == nil {
		key, err := newKey(r.random, 1)
		if err != nil {
			return ring{}, err
		}
		runs, err := r.api.InitialisedElsewhere(ctx, "")
		if err != nil {
			return ring{}, err
		}
		r.made = &ring{Keys: []ringKey{key}, Plain: runs}
	}
	return *r.made, nil
}

// distribute puts a ring on every control plane, and waits until every API server has loaded
// it.
func (r *Rings) distribute(ctx context.Context, one ring, log func(string)) error {
	text, err := one.encode()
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
		if err := kube.Poll(ctx, kube.ReadyTimeout, func() error { return r.loaded(ctx, h, text) }); err != nil {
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

func (r *Rings) loaded(ctx context.Context, h host.Host, text []byte) error {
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

// finish advances a ring from any stage to the last.
func (r *Rings) finish(ctx context.Context, one ring, log func(string)) error {
	for {
		if err := r.distribute(ctx, one, log); err != nil {
			return err
		}
		after := one.next()
		if after.stage() <= one.stage() {
			return nil
		}
		if one.Old {
			if err := r.rewrite(ctx, log); err != nil {
				return err
			}
		}
		one = after
	}
}

func (r *Rings) rewrite(ctx context.Context, log func(string)) error {
	log("rewriting all Secrets")
	for try := range kube.Attempts(ctx, kube.RetryInterval) {
		h, err := r.api.Plane(ctx)
		if err != nil {
			return err
		}
		_, err = host.RunUnit(ctx, h, "secrets-rewrite", host.Command{Args: []string{"sh", "-c", rewriteScript, "kubeinit-rewrite", kube.AdminConf}, Secret: true})
		if _, ran := errors.AsType[*host.ExitError](err); !ran || try == rewriteTries {
			return err
		}
	}
	return ctx.Err()
}

// Rotate gives the API servers a new key, rewrites all Secrets with it and drops the old key.
// An interrupted rotation resumes.
func Rotate(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, random io.Reader, log func(string)) error {
	a := kube.NewClient(inv, hosts, "")
	r := NewRings(a, inv, random)
	if _, err := a.Plane(ctx); err != nil {
		return err
	}
	one, err := r.latest(ctx)
	if err != nil {
		return err
	}
	if one == nil {
		return cli.Hint(errors.New("secrets are not encrypted"), "set encryptSecrets: true in the inventory, then run kubeinit apply")
	}
	if one.next().stage() <= one.stage() { // otherwise the previous rotation resumes
		key, err := newKey(random, one.Keys[0].Number+1)
		if err != nil {
			return err
		}
		one = &ring{Keys: []ringKey{one.Keys[0], key}}
	}
	return r.finish(ctx, *one, log)
}
