package certs

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// KubeconfigOptions describe the kubeconfig to issue.
type KubeconfigOptions struct {
	// User is the certificate's common name, which appears in the audit log.
	User string
	// Server is a name or an address of the API, with or without a port. It must be in the API server's certificate.
	// An empty Server means the cluster's endpoint.
	Server string
	// TTL is the lifetime of the client certificate, at least MinTTL.
	TTL time.Duration
}

// MinTTL is the shortest certificate lifetime that the API accepts (spec.expirationSeconds of
// a CertificateSigningRequest).
const MinTTL = 10 * time.Minute

// Check refuses bad options without asking a host, and returns NAME:PORT of the API.
func (o KubeconfigOptions) Check(inv *inventory.Inventory) (server string, err error) {
	if o.TTL < MinTTL || o.TTL%time.Second != 0 {
		return "", cli.Usage(fmt.Errorf("certificate lifetime %v: want whole seconds, at least %v", o.TTL, MinTTL))
	}
	return serverOf(inv, o.Server)
}

// administrators is the group that kubeadm has bound to cluster-admin since Kubernetes 1.29.
// Unlike system:masters it can be revoked by removing the binding.
const administrators = "kubeadm:cluster-admins"

// Kubeconfig returns a short-lived kubeconfig for an administrator, which is a secret. The
// private key is generated locally and sent to no host: the API signs a CSR.
func Kubeconfig(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, o KubeconfigOptions) ([]byte, error) {
	server, err := o.Check(inv)
	if err != nil {
		return nil, err
	}
	plane, err := kube.NewClient(inv, hosts, "").ReadyControlPlane(ctx)
	if err != nil {
		return nil, err
	}
	ca, err := serverCA(ctx, plane, server)
	if err != nil {
		return nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	cert, err := requestCertificate(ctx, plane, key, o)
	if err != nil {
		return nil, fmt.Errorf("issue a certificate for %s: %w", o.User, err)
	}
	if err := checkIssued(cert, ca, key); err != nil {
		return nil, fmt.Errorf("%s: a certificate for %s: %w", plane.Name(), o.User, err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	return kubeconfig(inv.Cluster.Name, o.User, "https://"+server, ca, cert, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})), nil
}

// Timeout and poll interval for the signer.
const (
	signWait  = 30 * time.Second
	signPause = 500 * time.Millisecond
)

// requestCertificate submits and approves a CSR for key, and returns the issued certificate in PEM. It always deletes the CSR.
func requestCertificate(ctx context.Context, plane host.Host, key *ecdsa.PrivateKey, o KubeconfigOptions) (cert []byte, err error) {
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		Subject: pkix.Name{CommonName: o.User, Organization: []string{administrators}},
	}, key)
	if err != nil {
		return nil, err
	}
	name := "kubeinit-" + strings.ToLower(rand.Text())
	create := kube.Kubectl("create", "-f", "-")
	create.Stdin = bytes.NewReader(kube.JSON(map[string]any{
		"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
		"metadata": map[string]any{"name": name},
		"spec": map[string]any{
			"request":           pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der}),
			"signerName":        "kubernetes.io/kube-apiserver-client",
			"usages":            []string{"client auth"},
			"expirationSeconds": int64(o.TTL / time.Second),
		},
	}))
	defer func() {
		_, deleteErr := plane.Run(context.WithoutCancel(ctx), kube.Kubectl("delete", "csr", name, "--ignore-not-found"))
		err = errors.Join(err, deleteErr)
	}()
	if _, err := plane.Run(ctx, create); err != nil {
		return nil, err
	}
	if _, err := plane.Run(ctx, kube.Kubectl("certificate", "approve", name)); err != nil {
		return nil, err
	}
	began := time.Now()
	for range kube.Attempts(ctx, signPause) {
		if time.Since(began) >= signWait {
			return nil, cli.Hint(fmt.Errorf("%s: the controller manager did not sign the CSR within %v", plane.Name(), signWait), "kubectl -n kube-system get pods -l component=kube-controller-manager")
		}
		if cert, err := issuedCertificate(ctx, plane, name); err != nil || len(cert) > 0 {
			return cert, err
		}
	}
	return nil, ctx.Err()
}

// issuedCertificate returns the certificate of a CSR, or nil if it is not signed yet.
func issuedCertificate(ctx context.Context, plane host.Host, name string) ([]byte, error) {
	out, err := plane.Run(ctx, kube.Kubectl("get", "csr", name, "-o", "json"))
	if err != nil {
		return nil, err
	}
	var request struct {
		Status struct {
			Certificate []byte
			Conditions  kubeobj.Conditions
		}
	}
	if err := json.Unmarshal([]byte(out.Stdout), &request); err != nil {
		return nil, fmt.Errorf("%s: kubectl get csr: %w", plane.Name(), err)
	}
	for _, c := range request.Status.Conditions {
		if c.Type == "Denied" || c.Type == "Failed" {
			return nil, fmt.Errorf("%s: %s: %s: %s", plane.Name(), strings.ToLower(c.Type), c.Reason, c.Message)
		}
	}
	return request.Status.Certificate, nil
}

// checkIssued checks that text is a client certificate for this key, signed by this CA.
func checkIssued(text, ca []byte, key *ecdsa.PrivateKey) error {
	cert, err := parseCertificate(text)
	if err != nil {
		return err
	}
	if !key.PublicKey.Equal(cert.PublicKey) {
		return errors.New("it is for another key")
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return errors.New("the cluster's CA file contains no certificate")
	}
	_, err = cert.Verify(x509.VerifyOptions{
		Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		CurrentTime: cert.NotBefore, // independent of the local clock
	})
	return err
}

// kubeconfig returns the text of a kubeconfig. It quotes names as JSON strings, which are also valid in YAML.
func kubeconfig(cluster, user, server string, ca, cert, key []byte) []byte {
	quote := func(s string) string {
		text, err := json.Marshal(s)
		if err != nil {
			panic(err) // strings always marshal
		}
		return string(text)
	}
	encode := base64.StdEncoding.EncodeToString
	return fmt.Appendf(nil, `# written by kubeinit; this file grants administrator access to the cluster
apiVersion: v1
kind: Config
clusters:
- name: %[1]s
  cluster:
    server: %[3]s
    certificate-authority-data: %[4]s
users:
- name: %[2]s
  user:
    client-certificate-data: %[5]s
    client-key-data: %[6]s
contexts:
- name: %[1]s
  context:
    cluster: %[1]s
    user: %[2]s
current-context: %[1]s
`, quote(cluster), quote(user), quote(server), encode(ca), encode(cert), encode(key))
}
