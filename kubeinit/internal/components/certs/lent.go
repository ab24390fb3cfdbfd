package certs

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// NodePairs generates the client and the serving key pair for the kubelet of a lent node, which its owner installs and
// kubeinit cannot log in to. The client certificate identifies only that kubelet, and expires at until. When the kubelet
// starts, it replaces the client pair with a key of its own.
func NodePairs(ctx context.Context, api *kube.Client, node *inventory.Host, until time.Time) (client, serving kubeadm.KeyPair, err error) {
	ca, err := readCA(ctx, api)
	if err != nil {
		return client, serving, err
	}
	k := Kubelet{Node: node}
	// The serving certificate outlasts the invitation, so it must not admit its holder to the API.
	template := k.template(ca.Leaf)
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	if serving, err = newPair(ca, template); err != nil {
		return client, serving, err
	}
	// The client certificate has the subject of the serving certificate, but no SANs, and another usage and lifetime.
	template = k.template(ca.Leaf)
	template.DNSNames, template.IPAddresses = nil, nil
	template.NotAfter = until
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	client, err = newPair(ca, template)
	return client, serving, err
}

// newPair generates a key, and has the CA issue a certificate for that key.
func newPair(ca tls.Certificate, template *x509.Certificate) (kubeadm.KeyPair, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return kubeadm.KeyPair{}, err
	}
	cert, err := sign(ca, template, key.Public())
	if err != nil {
		return kubeadm.KeyPair{}, err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	return kubeadm.KeyPair{
		Certificate: cert,
		Key:         pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}),
	}, err
}
