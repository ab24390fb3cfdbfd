package kubetest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"testing"
	"time"
)

// CA is a certificate authority for tests. Its methods fail the test on any error.
type CA struct {
	t    *testing.T
	Key  *ecdsa.PrivateKey
	cert *x509.Certificate
}

// NewCA returns a CA with a new key, which expires in an hour.
func NewCA(t *testing.T) *CA {
	t.Helper()
	return NewCAFor(t, time.Hour)
}

// NewCAFor is NewCA with another lifetime.
func NewCAFor(t *testing.T, lifetime time.Duration) *CA {
	t.Helper()
	a := &CA{t: t}
	var err error
	if a.Key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil {
		t.Fatal(err)
	}
	a.cert = &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "kubernetes"}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageCertSign, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(lifetime),
	}
	a.cert = a.parse(a.Sign(a.cert, &a.Key.PublicKey))
	return a
}

// Sign issues a certificate for a public key from the template c, and returns the certificate in PEM.
func (a *CA) Sign(c *x509.Certificate, public any) []byte {
	a.t.Helper()
	der, err := x509.CreateCertificate(rand.Reader, c, a.cert, public, a.Key)
	if err != nil {
		a.t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

func (a *CA) parse(text []byte) *x509.Certificate {
	a.t.Helper()
	block, _ := pem.Decode(text)
	c, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		a.t.Fatal(err)
	}
	return c
}

// PEM returns the certificate of the CA.
func (a *CA) PEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.cert.Raw})
}

// Server returns a server certificate in PEM, for fixed names and the CA's own key. The certificate expires serial hours
// after the CA, so a higher serial number looks like a renewal.
func (a *CA) Server(serial int64) []byte {
	return a.Sign(&x509.Certificate{
		SerialNumber: big.NewInt(serial), NotBefore: a.cert.NotBefore, NotAfter: a.cert.NotAfter.Add(time.Duration(serial) * time.Hour),
		DNSNames: []string{"api.planet", "k8s.example.org"}, IPAddresses: []net.IP{net.IPv4(192, 0, 2, 7)},
	}, &a.Key.PublicKey)
}
