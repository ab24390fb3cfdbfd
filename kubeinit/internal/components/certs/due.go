package certs

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// renewBefore is how long before their expiry certificates are renewed.
const renewBefore = 60 * 24 * time.Hour

// Due lists the hosts whose certificates have to be renewed now.
type Due struct {
	ControlPlanes []string // control planes
	Kubelets      []string // nodes whose kubelet has failed to rotate its client certificate
	Reasons       []string // a sentence for each entry of Planes and Kubelets
	// Broken says that the certificates of a control plane may be why its API server does not answer.
	Broken bool
}

// FindDue reads the certificates of the nodes that are in hosts. The result is valid also with an error, which names
// the hosts that could not be read.
func FindDue(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) (due Due, err error) {
	nodes := inv.Nodes()
	expiries, errs := make([]Expiries, len(nodes)), make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		if h := hosts[n.Name]; h != nil {
			wg.Go(func() { expiries[i], errs[i] = ReadExpiries(ctx, h) })
		}
	}
	wg.Wait()
	for i, e := range expiries {
		name := nodes[i].Name
		if e.EndsWithin(KubeletClient, renewBefore) {
			due.Kubelets = append(due.Kubelets, name)
			due.Reasons = append(due.Reasons, fmt.Sprintf("%s: %s", name, e.First[KubeletClient]))
		}
		switch {
		case !nodes[i].Is(inventory.ControlPlane): // a worker has no control-plane certificates
		case e.EndsWithin(ControlPlane, renewBefore):
			due.ControlPlanes = append(due.ControlPlanes, name)
			due.Reasons = append(due.Reasons, fmt.Sprintf("%s: %s", name, e.First[ControlPlane]))
		case e.Interrupted:
			due.ControlPlanes = append(due.ControlPlanes, name)
			due.Reasons = append(due.Reasons, name+": a renewal of certificates is unfinished")
		}
		expired := e.EndsWithin(ControlPlane, 0)
		due.Broken = due.Broken || e.Interrupted || expired
	}
	return due, errors.Join(errs...)
}

// Renew renews what is due. Kubelets come first, because a control plane needs its kubelet to restart components.
func (d Due) Renew(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, log func(line string)) error {
	var errs []error
	for _, name := range d.Kubelets {
		if err := renewKubeletClient(ctx, kube.NewClient(inv, hosts, "").Hosts(), hosts[name]); err != nil {
			errs = append(errs, fmt.Errorf("renew the client certificate of the kubelet on %s: %w", name, err))
		} else {
			log(name + ": renewed the client certificate of the kubelet")
		}
	}
	if len(d.ControlPlanes) > 0 {
		errs = append(errs, Renew(ctx, inv, hosts, d.ControlPlanes, log))
	}
	return errors.Join(errs...)
}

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

// renewKubeletClient signs the key of a kubelet's client certificate again, without the API. The old certificate must
// be of this node and from the cluster's CA. The private key stays on the node.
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
