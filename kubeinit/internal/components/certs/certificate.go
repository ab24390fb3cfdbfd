package certs

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"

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
