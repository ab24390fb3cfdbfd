package certs

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// servingAnnotation is the annotation of a Node through which the kubelet's serving certificate is renewed:
//
//  1. The node puts its certificate into the annotation (exchangeServing).
//  2. A control plane replaces the annotation by a newer certificate for the same key and names (signServing).
//  3. The node installs the newer certificate (exchangeServing).
//
// A timer on each node runs these steps. No side needs SSH or an additional RBAC right, and a node whose Node object was
// deleted gets no new certificate. The value of the annotation is PEM in base64.
const servingAnnotation = "kubeinit/serving-certificate"

// servingDue reports whether a certificate is near its end, and a renewal would extend it. No certificate outlasts the CA.
func servingDue(cert, ca *x509.Certificate) bool {
	return time.Until(cert.NotAfter) < servingReserve && cert.NotAfter.Before(ca.NotAfter)
}

// isServing reports whether the CA has signed a certificate with which the kubelet of a node may serve.
func isServing(cert, ca *x509.Certificate, node string) bool {
	return cert.CheckSignatureFrom(ca) == nil && cert.Subject.CommonName == "system:node:"+node &&
		slices.Contains(cert.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
}

// annotatedCertificate returns the valid serving certificate in a Node's annotation, or nil.
func annotatedCertificate(n *kubeobj.Node, ca *x509.Certificate) *x509.Certificate {
	text, _ := base64.StdEncoding.DecodeString(n.Metadata.Annotations[servingAnnotation]) // damaged text is no certificate
	cert, err := parseCertificate(text)
	if err != nil || !isServing(cert, ca, n.Metadata.Name) {
		return nil
	}
	return cert
}

func annotate(ctx context.Context, api *kube.Client, node string, certificate []byte) error {
	_, err := api.Kubectl(ctx, "annotate", "--overwrite", "node", node, servingAnnotation+"="+base64.StdEncoding.EncodeToString(certificate))
	return err
}

// exchangeServing does the node's part of a renewal: it asks for a new certificate, or installs the answer.
// It uses the API only while a renewal is due.
func exchangeServing(ctx context.Context, h host.Host, log func(line string)) error {
	own, ownErr := readCertificate(ctx, h, kubeletCertificate)
	if errors.Is(ownErr, fs.ErrNotExist) { // an administrator has configured another file
		return nil
	}
	ca, caErr := readCertificate(ctx, h, caCertificate)
	if err := errors.Join(ownErr, caErr); err != nil {
		return err
	}
	// The exchange renews only a certificate that the cluster's CA has issued to this node.
	if !isServing(own, ca, h.Name()) || !servingDue(own, ca) {
		return nil
	}
	api := kube.NodeClient(h)
	node, err := kube.Get[kubeobj.Node](ctx, api, "node", h.Name())
	if node == nil {
		return errors.Join(fmt.Errorf("cannot read the Node %s", h.Name()), err)
	}
	switch found := annotatedCertificate(node, ca); {
	case found != nil && found.Equal(own):
		return nil // no control plane has answered the request yet
	case found != nil && found.NotAfter.After(own.NotAfter) && bytes.Equal(found.RawSubjectPublicKeyInfo, own.RawSubjectPublicKeyInfo):
		// A control plane has answered with a newer certificate for this node's key.
		log("installing the kubelet's serving certificate until " + found.NotAfter.Format(time.DateOnly))
		return h.WriteFile(ctx, kubeletCertificate, encodePEM(found.Raw), 0o644)
	}
	log("asking the control planes to renew the kubelet's serving certificate")
	return annotate(ctx, api, h.Name(), encodePEM(own.Raw))
}

// signServing does the control plane's part of a renewal: it renews each certificate in an annotation that is due.
// It grants no name, address or usage that the CA has not granted to that node before.
func signServing(ctx context.Context, api *kube.Client, log func(line string)) error {
	nodes, err := kube.List[kubeobj.Node](ctx, api, "nodes")
	hasAnnotation := func(n kubeobj.Node) bool { return n.Metadata.Annotations[servingAnnotation] != "" }
	if err != nil || !slices.ContainsFunc(nodes, hasAnnotation) {
		return err
	}
	ca, err := readCA(ctx, api)
	if err != nil {
		return err
	}
	var errs []error
	for _, n := range nodes {
		old := annotatedCertificate(&n, ca.Leaf)
		if old == nil || !servingDue(old, ca.Leaf) {
			continue
		}
		template := Kubelet{Node: &inventory.Host{Name: n.Metadata.Name}}.template(ca.Leaf)
		template.DNSNames, template.IPAddresses = old.DNSNames, old.IPAddresses
		template.ExtKeyUsage = old.ExtKeyUsage
		text, err := sign(ca, template, old.PublicKey)
		if err == nil {
			log("renewing the serving certificate of the kubelet on " + n.Metadata.Name)
			err = annotate(ctx, api, n.Metadata.Name, text)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
