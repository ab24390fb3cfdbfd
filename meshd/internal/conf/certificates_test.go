package conf

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"strings"
	"testing"
	"time"
)

// issueUntil returns a certificate that is valid for some days. Without an issuer, the certificate is a root.
func issueUntil(t *testing.T, name string, days int, issuer *x509.Certificate) *x509.Certificate {
	t.Helper()
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	c := &x509.Certificate{NotAfter: time.Now().AddDate(0, 0, days), IsCA: true, BasicConstraintsValid: true}
	c.Subject.CommonName = name
	if issuer == nil {
		issuer = c
	}
	der, err := x509.CreateCertificate(rand.Reader, c, issuer, key.Public(), key)
	if err == nil {
		c, err = x509.ParseCertificate(der)
	}
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestOwnChainIsCompletedAndChecked(t *testing.T) {
	for _, c := range []struct {
		root, middle, leaf, crl int // days
		fault, warning          string
	}{
		{root: 99, middle: 99, leaf: 99, crl: 99},
		{root: 99, middle: 99, leaf: -1, crl: 99, fault: `its certificate "CN=hub" expired`},
		{root: 99, middle: -1, leaf: 99, crl: 99, fault: `the CA "CN=middle" expired`},
		{root: -1, middle: 99, leaf: 99, crl: 99, fault: `the CA "CN=root" expired`},
		{root: 99, middle: 99, leaf: 20, crl: 99, warning: `its certificate "CN=hub" expires`},
		{root: 20, middle: 99, leaf: 99, crl: 99, warning: `the CA "CN=root" expires`},
		{root: 99, middle: 99, leaf: 99, crl: 20, warning: `the CRL of "CN=middle" expires`},
	} {
		root := issueUntil(t, "root", c.root, nil)
		middle := issueUntil(t, "middle", c.middle, root)
		o := OpenVPN{Mode: ModeTLSServer}
		o.Keys.CAs = x509.NewCertPool()
		o.Keys.authorities = []*x509.Certificate{root, middle}
		o.Keys.Certificate.Certificate = [][]byte{issueUntil(t, "hub", c.leaf, middle).Raw}
		if err := o.Keys.completeChain(); err != nil || len(o.Keys.Certificate.Certificate) != 2 {
			t.Fatalf("the server sends %d certificates: %v", len(o.Keys.Certificate.Certificate), err)
		}
		crl := &x509.RevocationList{Issuer: middle.Subject, NextUpdate: time.Now().AddDate(0, 0, c.crl)}
		h := o.CheckCertificates([]*x509.RevocationList{crl}, time.Now())
		matches := func(got, want string) bool { return strings.HasPrefix(got, want) && (got == "") == (want == "") }
		if !matches(h.Fault, c.fault) || !matches(strings.Join(h.Warnings, ""), c.warning) || len(h.Expires) != 3 {
			t.Errorf("%+v: got %+v", c, h)
		}
	}
}
