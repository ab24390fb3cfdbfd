// Package kubeconfig saves issued credentials to a kubeconfig file without losing the credentials that the file holds.
//
// An administrator's credentials are merged into an existing file. A tenant's credentials only ever replace an earlier
// file of the same tenant.
//
// Package outfile does the writing. Before it replaces a file, it passes the old content to a guard function, which can refuse.
package kubeconfig

import (
	"bytes"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
)

// maxSize bounds what is read of an existing file, in bytes.
const maxSize = 64 << 20

// config has the fields of a kubeconfig that tell whose entries it holds.
type config struct {
	Kind                      string
	Clusters, Users, Contexts []entry

	document yaml.Node // the whole file, with its comments and unknown fields
}

// entry is an item of the list of clusters, users or contexts. Only the field for its own list is set.
type entry struct {
	Name    string
	Cluster struct {
		CA string `yaml:"certificate-authority-data"`
	}
	User struct {
		Certificate string `yaml:"client-certificate-data"`
	}
	Context struct{ Cluster, Namespace string }
}

// errNotKubeconfig hides the parser's message, which could quote a secret.
var errNotKubeconfig = errors.New("is not a kubeconfig")

// parse reads a kubeconfig, which must be a single YAML document of less than maxSize bytes.
func parse(r io.Reader) (*config, error) {
	c := &config{}
	limited := &io.LimitedReader{R: r, N: maxSize}
	d := yaml.NewDecoder(limited)
	if d.Decode(&c.document) != nil || c.document.Decode(c) != nil {
		return nil, errNotKubeconfig
	}
	hasMoreText := !errors.Is(d.Decode(new(yaml.Node)), io.EOF)
	tooLarge := limited.N == 0
	if hasMoreText || tooLarge {
		return nil, errNotKubeconfig
	}
	omitsKind := c.Kind == "" && len(c.Contexts) > 0 // kubectl does not require the kind
	if c.Kind != "Config" && !omitsKind {
		return nil, errNotKubeconfig
	}
	return c, nil
}

// Check returns an error if Save would refuse the file.
func Check(file string) error {
	return outfile.Check(file, func(old io.Reader) error {
		_, err := parse(old)
		return err
	})
}

// MakeDefaultDirectory creates the directory of a file if that directory is kubectl's .kube. A workstation lacks that
// directory before its first cluster.
func MakeDefaultDirectory(file string) error {
	dir := filepath.Dir(file)
	if filepath.Base(dir) != ".kube" {
		return nil
	}
	if err := os.Mkdir(dir, 0o700); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// Save writes issued, a kubeconfig with one cluster, user and context, to a file. If the file is a kubeconfig already,
// Save merges the two and returns the name of the context that has become the current context. Otherwise that name is empty.
// Save fails if another program changes the file meanwhile.
func Save(file string, issued []byte) (context string, err error) {
	file = outfile.Resolve(file)
	var seen []byte // the content of the existing file at the time of the merge
	text := issued
	// Check calls this guard only for an existing file that is not empty.
	err = outfile.Check(file, func(old io.Reader) (err error) {
		if seen, err = io.ReadAll(io.LimitReader(old, maxSize)); err == nil {
			text, context, err = merge(seen, issued)
		}
		return err
	})
	if err != nil {
		return "", err
	}
	return context, outfile.Replace(file, text, 0o600, func(old io.Reader) error {
		if now, err := io.ReadAll(io.LimitReader(old, maxSize)); err != nil || !bytes.Equal(now, seen) {
			return errors.New("another program is changing it")
		}
		return nil
	})
}

// TenantGuard returns a guard that lets only an earlier kubeconfig of the same tenant be replaced. A tenant's file is
// handed out, so it is never merged.
// ca is the cluster's CA in PEM, or nil while the CA is not known.
func TenantGuard(tenant, namespace string, ca []byte) outfile.Guard {
	return func(old io.Reader) error {
		c, err := parse(old)
		if err != nil || !c.isOnlyFor(namespace) {
			return fmt.Errorf("is not a kubeconfig of tenant %s alone", tenant)
		}
		if ca != nil && !c.Clusters[0].trusts(ca) {
			return fmt.Errorf("is the kubeconfig of tenant %s in a cluster with another CA", tenant)
		}
		return nil
	}
}

// isOnlyFor reports whether the file has a single cluster, user and context, and these belong to a tenant's namespace.
// In a tenant's kubeconfig, the user has the name of the namespace.
func (c *config) isOnlyFor(namespace string) bool {
	if len(c.Clusters) != 1 || len(c.Users) != 1 || len(c.Contexts) != 1 {
		return false
	}
	return c.Contexts[0].Context.Namespace == namespace && c.Users[0].Name == namespace
}

// trusts reports whether a cluster entry has the CA.
func (e entry) trusts(ca []byte) bool {
	return ownership.SameCA(ownership.Hashes(decodeBase64(e.Cluster.CA)), ownership.Hashes(ca))
}

// subject returns the subject of a user entry's certificate if the CA has signed the certificate, and otherwise "".
func (e entry) subject(ca []byte) string {
	chain := certificates(decodeBase64(e.User.Certificate))
	if len(chain) == 0 {
		return ""
	}
	isSigner := func(c *x509.Certificate) bool { return chain[0].CheckSignatureFrom(c) == nil }
	if !slices.ContainsFunc(certificates(ca), isSigner) {
		return ""
	}
	return chain[0].Subject.String()
}

func decodeBase64(data string) []byte {
	text, _ := base64.StdEncoding.DecodeString(data) // damaged data matches no CA
	return text
}

// certificates returns the certificates in a PEM text, and skips all other blocks.
func certificates(text []byte) (all []*x509.Certificate) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			all = append(all, c)
		}
	}
	return all
}
