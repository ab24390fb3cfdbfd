package certs

import (
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// A kubelet presents its serving certificate to the API server, which connects to the kubelet for logs and exec. This file
// replaces the kubelet's self-signed certificate by a certificate from the cluster's CA.

// A kubelet generates a key and a self-signed kubeletCertificate unless they exist (InitializeTLS
// in cmd/kubelet/app/server.go), and reloads the files when they change (feature
// ReloadKubeletServerCertificateFile, on since 1.31). Before 1.36, a client that sends no server name gets the old
// certificate until the kubelet restarts (kubernetes#133654).
const (
	kubeletCertificate = "/var/lib/kubelet/pki/kubelet.crt"
	kubeletKey         = "/var/lib/kubelet/pki/kubelet.key"
	// selfSigned is part of the issuer's name in a kubelet's self-signed certificate (client-go, GenerateSelfSignedCertKey).
	selfSigned = "-ca@"

	caCertificate = kube.Dir + "/pki/ca.crt"
	caKey         = kube.Dir + "/pki/ca.key"
)

// A serving certificate lasts two years, and is renewed when it has less than servingReserve left. It therefore outlasts the
// control-plane certificates that are renewed with it, and a pause of a year (see Bootstrap).
const (
	year            = 365 * 24 * time.Hour
	kubeletLifetime = 2 * year
	servingReserve  = year + year/2
)

// Kubelet is the action that gives a kubelet a serving certificate from the cluster's CA, for the
// name and addresses in the inventory.
//
// The kubelet's own option serverTLSBootstrap is not used. That option needs a CSR approver that runs for ever, or else logs
// and exec stop working when a certificate expires. Timers renew the certificate instead; see exchangeServing.
type Kubelet struct {
	API  *kube.Client
	Node *inventory.Host
	// Joins says that the host may join the cluster in this run, and so may lack a kubelet until then.
	Joins bool
}

// String is the title of the step.
func (Kubelet) String() string { return "serving certificate of the kubelet" }

func (k Kubelet) addresses() []net.IP {
	all := []net.IP{k.Node.NodeIP.AsSlice()}
	if k.Node.SecondIP.IsValid() {
		all = append(all, k.Node.SecondIP.AsSlice())
	}
	return all
}

// Observe reports a change if the certificate is self-signed, is due for renewal, or lacks an address or a usage.
// It leaves a certificate alone that an administrator has configured or signed.
func (k Kubelet) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	change := []phase.Change{{What: k.String(), To: "signed by the cluster's CA"}}
	cert, err := readCertificate(ctx, h, kubeletCertificate)
	if errors.Is(err, fs.ErrNotExist) {
		_, err := h.Stat(ctx, kube.Dir+"/kubelet.conf")
		if k.Joins && errors.Is(err, fs.ErrNotExist) {
			return change, nil // the kubelet will generate a self-signed certificate when the host joins
		}
		return nil, nil // the host has no kubelet, or an administrator has configured another file
	}
	if err != nil {
		return nil, err
	}
	if strings.Contains(cert.Issuer.CommonName, selfSigned) {
		return change, nil
	}
	ca, err := readCertificate(ctx, h, caCertificate)
	if err != nil {
		return nil, err
	}
	if cert.CheckSignatureFrom(ca) != nil {
		return nil, nil // an administrator's CA has signed it
	}
	lacksAddress := slices.ContainsFunc(k.addresses(), func(a net.IP) bool { return cert.VerifyHostname(a.String()) != nil })
	lacksClientRights := isServing(cert, ca, k.Node.Name) && !isClient(cert)
	if servingDue(cert, ca) || lacksAddress || lacksClientRights {
		return change, nil
	}
	return nil, nil
}

func isClient(cert *x509.Certificate) bool {
	return slices.Contains(cert.ExtKeyUsage, x509.ExtKeyUsageClientAuth)
}

// Apply signs a certificate for the kubelet. The CA's key is held in memory only.
//
// The certificate admits its holder to the API as this node, so it is never for a key that had only to serve. Others may have
// such a key: from an invitation, from the image of a machine, or because an administrator has shared it. The kubelet gets a
// new key instead, and keeps that key in later renewals.
func (k Kubelet) Apply(ctx context.Context, h host.Host, _ func(string)) error {
	old, err := readCertificate(ctx, h, kubeletCertificate)
	if err != nil {
		return err
	}
	ca, err := readCA(ctx, k.API)
	if err != nil {
		return err
	}
	keyAdmitsAlready := isServing(old, ca.Leaf, k.Node.Name) && isClient(old)
	if keyAdmitsAlready {
		text, err := sign(ca, k.template(ca.Leaf), old.PublicKey)
		if err != nil {
			return err
		}
		return h.WriteFile(ctx, kubeletCertificate, text, 0o644)
	}
	pair, err := newPair(ca, k.template(ca.Leaf))
	if err != nil {
		return err
	}
	// The certificate comes last, so that Observe notices an interruption. A running kubelet keeps its pair until both files match.
	if err := h.WriteFile(ctx, kubeletKey, pair.Key, 0o600); err != nil {
		return err
	}
	return h.WriteFile(ctx, kubeletCertificate, pair.Certificate, 0o644)
}

// template returns the template of the kubelet's serving certificate, which does not outlast the CA.
func (k Kubelet) template(ca *x509.Certificate) *x509.Certificate {
	template := &x509.Certificate{
		Subject:  pkix.Name{CommonName: "system:node:" + k.Node.Name, Organization: []string{"system:nodes"}},
		DNSNames: []string{k.Node.Name}, IPAddresses: k.addresses(),
		NotBefore:             ca.NotBefore, // not the present time, because the workstation's clock may be ahead
		NotAfter:              time.Now().Add(kubeletLifetime),
		KeyUsage:              x509.KeyUsageDigitalSignature | x509.KeyUsageKeyEncipherment,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}, // the second is for Bootstrap
		BasicConstraintsValid: true,
	}
	if template.NotAfter.After(ca.NotAfter) {
		template.NotAfter = ca.NotAfter
	}
	return template
}

// Verify observes again.
func (k Kubelet) Verify(ctx context.Context, h host.Host) error { return action.Verify(ctx, h, k) }

// Undo does nothing: the file is removed with the node.
func (Kubelet) Undo(context.Context, host.Host) error { return nil }

// RenewKubelets renews the serving certificates of the named nodes (all if names is empty) that
// are due. If a node fails, RenewKubelets logs a warning and goes on.
func RenewKubelets(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, names []string, log func(line string)) {
	api := kube.NewClient(inv, hosts, "")
	for _, n := range inv.Nodes() {
		if len(names) > 0 && !slices.Contains(names, n.Name) {
			continue
		}
		k := Kubelet{API: api, Node: n}
		changes, err := k.Observe(ctx, hosts[n.Name])
		if len(changes) > 0 {
			if err = k.Apply(ctx, hosts[n.Name], log); err == nil {
				log(n.Name + ": renewed the " + k.String())
			}
		}
		if err != nil {
			log(fmt.Sprintf("warning: %s: the %s was not renewed; kubeinit apply does it later: %v", n.Name, k, err))
		}
	}
}
