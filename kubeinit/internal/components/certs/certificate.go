package certs

import (
	"context"
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// Files of a control plane.
const (
	apiCertificate  = "/etc/kubernetes/pki/apiserver.crt"
	etcdCertificate = "/etc/kubernetes/pki/etcd/server.crt"
)

// readCertificate reads the first certificate of a file.
func readCertificate(ctx context.Context, h host.Host, file string) (*x509.Certificate, error) {
	text, err := h.ReadFile(ctx, file)
	if err != nil {
		return nil, err
	}
	cert, err := parseCertificate(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %s: %w", h.Name(), file, err)
	}
	return cert, nil
}

func parseCertificate(text []byte) (*x509.Certificate, error) {
	block, _ := pem.Decode(text)
	if block == nil || block.Type != "CERTIFICATE" {
		return nil, errors.New("no certificate in PEM")
	}
	return x509.ParseCertificate(block.Bytes)
}

// sign has the CA issue a certificate for a public key, and returns the certificate in PEM.
func sign(ca tls.Certificate, template *x509.Certificate, key crypto.PublicKey) ([]byte, error) {
	der, err := x509.CreateCertificate(rand.Reader, template, ca.Leaf, key, ca.PrivateKey)
	return encodePEM(der), err
}

// encodePEM converts a certificate from DER to PEM.
func encodePEM(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

// readCA reads the CA with its key from a control plane.
func readCA(ctx context.Context, api *kube.Client) (tls.Certificate, error) {
	plane, err := api.ReadyControlPlane(ctx)
	if err != nil {
		return tls.Certificate{}, err
	}
	return readCAOn(ctx, plane)
}

func readCAOn(ctx context.Context, plane host.Host) (tls.Certificate, error) {
	certText, errCert := plane.ReadFile(ctx, caCertificate)
	keyText, errKey := plane.ReadFile(ctx, caKey)
	if err := errors.Join(errCert, errKey); err != nil {
		return tls.Certificate{}, err
	}
	ca, err := tls.X509KeyPair(certText, keyText)
	if err != nil {
		return ca, fmt.Errorf("%s: %s: %w", plane.Name(), caKey, err)
	}
	return ca, nil
}
