package certs

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// replaceClientScript replaces the certificate in the kubelet's client PEM file by the certificate on standard input, keeps
// the key, and restarts the kubelet. $1 is the symbolic link to that file. The script edits the link's target, because the
// kubelet replaces the link itself when it rotates the certificate.
const replaceClientScript = `set -eu
umask 077
file=$(readlink -f "$1")
{ cat; sed -n '/BEGIN.*PRIVATE KEY/,/END.*PRIVATE KEY/p' "$file"; } >"$file.new"
sync "$file.new"
mv -f "$file.new" "$file"
systemctl restart kubelet.service`

// renewKubeletClient gives the kubelet on h a new client certificate for its present key, so the private key stays on the node.
// It signs with the CA key of the first control plane whose CA has signed the old certificate, and does not need the API.
// The old certificate must have the name of this node.
func renewKubeletClient(ctx context.Context, planes []host.Host, h host.Host) error {
	e, err := ReadExpiries(ctx, h)
	if err != nil {
		return err
	}
	old, found := e.First[KubeletClient]
	kubelet := Kubelet{Node: &inventory.Host{Name: h.Name()}}
	// These errors are the result only if no control plane signs.
	errs := []error{fmt.Errorf("no control plane has the CA that signed %s for the node %s", kubeletClient, h.Name())}
	for _, plane := range planes {
		ca, err := readCAOn(ctx, plane)
		errs = append(errs, err)
		if err != nil || !found || old.CheckSignatureFrom(ca.Leaf) != nil {
			continue
		}
		template := kubelet.template(ca.Leaf)
		if template.Subject.CommonName != old.Subject.CommonName {
			break // the old certificate is of another node
		}
		// A client certificate differs from the serving certificate in its names, its usage and its lifetime.
		template.DNSNames, template.IPAddresses = nil, nil
		template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
		// The kubelet rotates a certificate late in its lifetime, so NotBefore must be recent.
		template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(year)
		text, err := sign(ca, template, old.PublicKey)
		if err != nil {
			return err
		}
		_, err = h.Run(ctx, host.Command{Args: []string{"sh", "-c", replaceClientScript, "kubeinit-kubelet-client", kubeletClient}, Stdin: bytes.NewReader(text)})
		return err
	}
	return errors.Join(errs...)
}
