package certs

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// selfSign returns a CA for ten years and its key, in PEM.
func selfSign(t *testing.T, name string) (cert, key []byte) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	c := &x509.Certificate{Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true, NotBefore: time.Now(), NotAfter: time.Now().Add(10 * year)}
	der, err := x509.CreateCertificate(rand.Reader, c, c, &private.PublicKey, private)
	key, errKey := x509.MarshalECPrivateKey(private)
	if err := errors.Join(err, errKey); err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: key})
}

func TestKubeletCertificateIsSignedAndRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := kubetest.NewPlane(t, "master01")
		inv, hosts, _ := kubetest.Planes(h)
		ca, key := selfSign(t, "kubernetes")
		own, _ := selfSign(t, "master01-ca@1700000000")
		foreign, _ := selfSign(t, "campus")
		put := func(file string, text []byte) {
			if err := h.WriteFile(t.Context(), file, text, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		renewed := func() (lines []string) {
			RenewKubelets(t.Context(), inv, hosts, nil, func(line string) { lines = append(lines, line) })
			return lines
		}
		if changes, err := (Kubelet{API: kube.NewClient(inv, hosts, ""), Node: &inv.Hosts[0], Joins: true}).Observe(t.Context(), h); len(changes) != 1 {
			t.Errorf("a host that has yet to join: %v, %v", changes, err)
		}
		put(caCertificate, ca)
		put(caKey, key)
		put(kubeletCertificate, foreign)
		if got := renewed(); got != nil {
			t.Errorf("an administrator's certificate: %q", got)
		}
		put(kubeletCertificate, own)
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(ca)
		var firstKey []byte
		for range 9 {
			first, second := renewed(), renewed()
			cert, err := readCertificate(t.Context(), h, kubeletCertificate)
			if err != nil || len(first) > 1 || second != nil {
				t.Fatalf("%q, then %q, %v", first, second, err)
			}
			time.Sleep(year + time.Hour)
			if _, err := cert.Verify(x509.VerifyOptions{Roots: roots, DNSName: "192.0.2.1"}); err != nil {
				t.Fatal(err)
			}
			asClient := x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
			if _, err := cert.Verify(asClient); err != nil {
				t.Fatalf("after a pause of a year, the node cannot ask for a client certificate: %v", err)
			}
			if pair := readPair(t, h); firstKey == nil {
				firstKey = pair.RawSubjectPublicKeyInfo
			} else if !bytes.Equal(firstKey, pair.RawSubjectPublicKeyInfo) {
				t.Fatal("a renewal has replaced the key")
			}
		}
	})
}

// readPair returns the kubelet's serving certificate, which must match its key.
func readPair(t *testing.T, h host.Host) *x509.Certificate {
	t.Helper()
	cert, errCert := h.ReadFile(t.Context(), kubeletCertificate)
	key, errKey := h.ReadFile(t.Context(), kubeletKey)
	info, errStat := h.Stat(t.Context(), kubeletKey)
	pair, err := tls.X509KeyPair(cert, key)
	if err := errors.Join(errCert, errKey, errStat, err); err != nil || info.Mode.Perm() != 0o600 {
		t.Fatalf("the kubelet's key has the mode %v: %v", info.Mode, err)
	}
	return pair.Leaf
}

// Others may have the key of an invitation, of an earlier release or of a machine's image.
func TestKeyThatHadOnlyToServeNeverGetsClientRights(t *testing.T) {
	h := kubetest.NewPlane(t, "master01")
	inv, hosts, _ := kubetest.Planes(h)
	ca, key := selfSign(t, "kubernetes")
	if err := errors.Join(h.WriteFile(t.Context(), caCertificate, ca, 0o644), h.WriteFile(t.Context(), caKey, key, 0o600)); err != nil {
		t.Fatal(err)
	}
	_, invited, err := NodePairs(t.Context(), kube.NewClient(inv, hosts, ""), &inv.Hosts[0], time.Now().Add(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	var image kubeadm.KeyPair
	image.Certificate, image.Key = selfSign(t, "master01-ca@1700000000")
	for name, pair := range map[string]kubeadm.KeyPair{"an invitation": invited, "an image": image} {
		err := h.WriteFile(t.Context(), kubeletCertificate, pair.Certificate, 0o644)
		if err := errors.Join(err, h.WriteFile(t.Context(), kubeletKey, pair.Key, 0o600)); err != nil {
			t.Fatal(err)
		}
		before := readPair(t, h)
		if isClient(before) {
			t.Errorf("the serving certificate of %s admits to the API", name)
		}
		RenewKubelets(t.Context(), inv, hosts, nil, func(string) {})
		after := readPair(t, h)
		if !isClient(after) {
			t.Errorf("the host keeps the certificate of %s, with which it cannot return", name)
		}
		if bytes.Equal(after.RawSubjectPublicKeyInfo, before.RawSubjectPublicKeyInfo) {
			t.Errorf("the key of %s now admits to the API", name)
		}
	}
}
