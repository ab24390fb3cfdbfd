//go:build linux

package main

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"time"

	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// The serial numbers of the certificates of an OpenVPN server's CA.
const (
	caSerial = 1 + iota
	serverSerial
	clientSerial
)

// configureServer adds the OpenVPN server of a client. The server pushes summary routes, so the client keeps its
// interface when a site joins.
func (r *run) configureServer(e scenario.Endpoint) {
	pool := subnets(e.Mesh, 24)
	server := fmt.Sprintf("subnet: %v", pool[0])
	client := fmt.Sprintf("name: %s, address: %v", e.Name, e.Mesh[0])
	var push []string
	for _, p := range tunnelled(e.Site, 0) {
		push = append(push, fmt.Sprint("route ", p.Addr(), " ", net.IP(net.CIDRMask(p.Bits(), 32))))
	}
	if e.Mesh[1].IsValid() {
		server += fmt.Sprintf(", subnet6: '%v'", pool[1])
		client += fmt.Sprintf(", address6: '%v'", e.Mesh[1])
		for _, p := range tunnelled(e.Site, 1) {
			push = append(push, fmt.Sprint("route-ipv6 ", p))
		}
	}
	d := r.daemon(e.Daemon)
	d.openVPN = append(d.openVPN, fmt.Sprintf("{name: vpn, mode: server, listen: ':%d', ping: 1s, pingRestart: 6s, "+
		"tls: {cert: own.crt, key: own.key, ca: ca.crt}, server: {%s, crl: crl.pem, meshRoutes: false, push: %s, clients: [{%s}]}}",
		openVPNServerPort, server, list("%q", push), client))
}

// startClient gives the client and its gateway their certificates, and starts the distribution's openvpn.
func (r *run) startClient(ctx context.Context, e scenario.Endpoint) error {
	ca, err := newClientCA()
	if err != nil {
		return err
	}
	r.daemon(e.Daemon).clientCA = ca
	client := r.lab.World().Host(e.Name)
	gateway := r.lab.World().Host(e.Daemon)
	err = errors.Join(
		ca.issue(gateway, template(e.Daemon, serverSerial, x509.ExtKeyUsageServerAuth)),
		ca.issue(client, template(e.Name, clientSerial, x509.ExtKeyUsageClientAuth)),
		ca.writeCRL(gateway))
	if err != nil {
		return err
	}
	r.daemon(e.Daemon).client, err = client.Start(context.WithoutCancel(ctx), "openvpn", "--client", "--dev", "tun0", "--persist-tun", "--nobind",
		"--remote", gatewayOf(e), fmt.Sprint(openVPNServerPort), "--connect-retry", "1", "1", "--connect-timeout", "2",
		"--ca", "ca.crt", "--cert", "own.crt", "--key", "own.key", "--remote-cert-tls", "server")
	return err
}

func (r *run) revokeClient(_ context.Context, e scenario.Endpoint) error {
	entry := x509.RevocationListEntry{SerialNumber: big.NewInt(clientSerial), RevocationTime: time.Now()}
	return r.daemon(e.Daemon).clientCA.writeCRL(r.lab.World().Host(e.Daemon), entry)
}

// clientCA is the certificate authority of an OpenVPN server and its client.
type clientCA struct {
	certificate *x509.Certificate
	key         ed25519.PrivateKey
}

func template(name string, serial int64, usage ...x509.ExtKeyUsage) *x509.Certificate {
	return &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, SerialNumber: big.NewInt(serial),
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: usage, BasicConstraintsValid: true,
	}
}

func newClientCA() (*clientCA, error) {
	public, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	root := template("CA", caSerial)
	root.IsCA = true
	root.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign
	der, err := x509.CreateCertificate(rand.Reader, root, root, public, key)
	if err != nil {
		return nil, err
	}
	certificate, err := x509.ParseCertificate(der)
	return &clientCA{certificate, key}, err
}

// issue writes a new key, its certificate and that of the CA to a host.
func (ca *clientCA) issue(h *netlab.Host, subject *x509.Certificate) error {
	public, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return err
	}
	certificate, err := x509.CreateCertificate(rand.Reader, subject, ca.certificate, public, ca.key)
	private, keyErr := x509.MarshalPKCS8PrivateKey(key)
	return errors.Join(err, keyErr, writePEM(h, "own.key", "PRIVATE KEY", private),
		writePEM(h, "own.crt", "CERTIFICATE", certificate), writePEM(h, "ca.crt", "CERTIFICATE", ca.certificate.Raw))
}

func (ca *clientCA) writeCRL(h *netlab.Host, revoked ...x509.RevocationListEntry) error {
	der, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{
		Number: big.NewInt(int64(len(revoked))), ThisUpdate: time.Now(), NextUpdate: ca.certificate.NotAfter, RevokedCertificateEntries: revoked,
	}, ca.certificate, ca.key)
	return errors.Join(err, writePEM(h, "crl.pem", "X509 CRL", der))
}

func writePEM(h *netlab.Host, name, kind string, der []byte) error {
	return h.WriteFile(name, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600)
}
