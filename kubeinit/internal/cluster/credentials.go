package cluster

import (
	"context"
	"crypto/rand"

	"github.com/planetmesh/planetmesh/kubeinit/internal/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/encryption"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kubeconfig"
)

// IssueKubeconfig writes an administrator's kubeconfig to the file out or, if out is empty, to the console. It returns
// the name of the context if it has merged the kubeconfig into an existing file.
func IssueKubeconfig(ctx context.Context, c Console, file, out string, o certs.KubeconfigOptions) (merged string, err error) {
	check := func(inv *inventory.Inventory) error {
		if _, err := o.Check(inv); err != nil || out == "" {
			return err
		}
		return kubeconfig.Check(out)
	}
	err = sessionConfig{file: file, check: check}.use(ctx, c, func(ctx context.Context, s *session) error {
		o.User = holder()
		text, err := certs.Kubeconfig(ctx, s.inv, s.hosts, o)
		if err != nil {
			return err
		}
		if out != "" {
			merged, err = kubeconfig.Save(out, text)
			return err
		}
		_, err = c.Out.Write(text)
		return err
	})
	return merged, err
}

// RenewCertificates renews the certificates of the named control planes, or of all if there are no names.
func RenewCertificates(ctx context.Context, c Console, file string, names []string, breakLock bool) error {
	o := sessionConfig{file: file, locked: true, breakLock: breakLock, check: func(inv *inventory.Inventory) error { return areControlPlanes(inv, names, file) }}
	return o.use(ctx, c, func(ctx context.Context, s *session) error {
		if err := certs.Renew(ctx, s.inv, s.hosts, names, c.println); err != nil {
			return err
		}
		certs.RenewKubelets(ctx, s.inv, s.hosts, names, c.println)
		return nil
	})
}

// RotateSecrets encrypts all Secrets with a new key.
func RotateSecrets(ctx context.Context, c Console, file string, breakLock bool) error {
	return sessionConfig{file: file, locked: true, breakLock: breakLock}.use(ctx, c, func(ctx context.Context, s *session) error {
		return encryption.Rotate(ctx, s.inv, s.hosts, rand.Reader, c.println)
	})
}
