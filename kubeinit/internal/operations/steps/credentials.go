package steps

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// credentials are the two secrets with which hosts join the cluster in one run. The bootstrap token authenticates a joining
// host. The certificate key decrypts the certificates that kubeadm uploads for joining control planes.
//
// Each run generates new secrets. kubeadm init makes them known to a new cluster. For an existing cluster, publish does so
// when the first host is about to join. The methods are safe for concurrent use.
type credentials struct {
	api     *kube.Client
	cluster kubeadm.Cluster
	node    kubeadm.Node // the first control plane
	random  io.Reader
	// invited is set only on a lent node. It returns the credentials of the invitation, which replace the token and the key.
	invited func(context.Context) (kubeadm.Discovery, error)

	mu    sync.Mutex // guards all below
	token kubeadm.Token
	key   kubeadm.CertificateKey
	known bool               // the cluster knows token and key, from kubeadm init or from publish
	ready *kubeadm.Discovery // nil until hosts can join
}

// generateSecrets generates the token and the key on first use. The caller holds mu.
func (c *credentials) generateSecrets() error {
	if c.token.Secret() != "" {
		return nil
	}
	var err error
	if c.token, err = kubeadm.NewToken(c.random); err != nil {
		return err
	}
	c.key, err = kubeadm.NewCertificateKey(c.random)
	return err
}

// config returns the configuration of kubeadm init for a node, with the token and the key of this run.
func (c *credentials) config(n kubeadm.Node) ([]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.generateSecrets(); err != nil {
		return nil, err
	}
	return kubeadm.Init(c.cluster, n, c.token, c.key)
}

// discovery returns what a host needs to join. The first call publishes the token and uploads the certificates, unless
// kubeadm init has already done so in this run.
func (c *credentials) discovery(ctx context.Context) (kubeadm.Discovery, error) {
	if c.invited != nil {
		return c.invited(ctx)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ready != nil {
		return *c.ready, nil
	}
	if err := c.generateSecrets(); err != nil {
		return kubeadm.Discovery{}, err
	}
	h, err := c.api.ReadyControlPlane(ctx)
	if err != nil {
		return kubeadm.Discovery{}, err
	}
	if !c.known {
		if err := c.publish(ctx, h); err != nil {
			return kubeadm.Discovery{}, err
		}
	}
	ca, err := h.ReadFile(ctx, "/etc/kubernetes/pki/ca.crt")
	if err != nil {
		return kubeadm.Discovery{}, err
	}
	if ca, err = kubeadm.Authority(ca); err != nil {
		return kubeadm.Discovery{}, err
	}
	c.ready = &kubeadm.Discovery{Token: c.token, CA: ca, File: kube.ConfigFile("discovery"), Key: c.key}
	return *c.ready, nil
}

// markInitialised records that kubeadm init has run with the token and the key of this run, so they need no publishing.
func (c *credentials) markInitialised() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.known = true
}

// publish makes the token and the certificate key of this run known to an existing cluster. The caller holds mu.
func (c *credentials) publish(ctx context.Context, h host.Host) error {
	text, err := kubeadm.Init(c.cluster, c.node, c.token, c.key)
	if err != nil {
		return err
	}
	if err := c.api.Apply(ctx, tokenObject(c.token, time.Now().Add(tokenTTL))); err != nil {
		return fmt.Errorf("create a bootstrap token: %w", err)
	}
	if err := kube.WithConfig(ctx, h, "access", text, func(file string) error {
		_, err := h.Run(ctx, host.Command{Args: []string{"kubeadm", "init", "phase", "upload-certs", "--upload-certs", "--config", file}, Secret: true})
		return err
	}); err != nil {
		return fmt.Errorf("upload certificates: %w", err)
	}
	c.known = true
	return nil
}

// tokenTTL is how long hosts may join with a token: as long as kubeadm keeps
// the certificates that it uploads.
const tokenTTL = 2 * time.Hour

// tokenObject is the Secret of a bootstrap token. Applying it is idempotent, also after init
// has created it.
func tokenObject(t kubeadm.Token, until time.Time) []byte {
	_, secret, _ := strings.Cut(t.Secret(), ".")
	return kube.JSON(map[string]any{
		"apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
		"metadata": map[string]any{"name": "bootstrap-token-" + t.ID(), "namespace": "kube-system"},
		"stringData": map[string]any{
			"token-id": t.ID(), "token-secret": secret, "expiration": until.UTC().Format(time.RFC3339),
			"usage-bootstrap-authentication": "true", "usage-bootstrap-signing": "true",
			"auth-extra-groups": "system:bootstrappers:kubeadm:default-node-token",
			"description":       "of kubeinit",
		},
	})
}
