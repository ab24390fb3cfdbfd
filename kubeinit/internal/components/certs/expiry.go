package certs

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// Kind is the purpose of a certificate, which decides what renews the certificate.
type Kind string

// The kinds.
const (
	CA             Kind = "CA"
	ControlPlane   Kind = "control-plane"
	KubeletClient  Kind = "kubelet client"
	KubeletServing Kind = "kubelet serving"
)

const (
	kubeletClient = "/var/lib/kubelet/pki/kubelet-client-current.pem"
	// renewingFile exists from the start of a renewal until all components have restarted with the new certificates.
	renewingFile = kube.Dir + "/pki/kubeinit-renewing"
)

// kindByFile lists the files with certificates. "kubeadm certs renew all" renews the files of the kind ControlPlane.
var kindByFile = map[string]Kind{
	caCertificate:                                  CA,
	kube.Dir + "/pki/front-proxy-ca.crt":           CA,
	kube.Dir + "/pki/etcd/ca.crt":                  CA,
	apiCertificate:                                 ControlPlane,
	etcdCertificate:                                ControlPlane,
	kube.Dir + "/pki/apiserver-etcd-client.crt":    ControlPlane,
	kube.Dir + "/pki/apiserver-kubelet-client.crt": ControlPlane,
	kube.Dir + "/pki/front-proxy-client.crt":       ControlPlane,
	kube.Dir + "/pki/etcd/peer.crt":                ControlPlane,
	kube.Dir + "/pki/etcd/healthcheck-client.crt":  ControlPlane,
	kube.AdminConf:                                 ControlPlane,
	kube.Dir + "/controller-manager.conf":          ControlPlane,
	kube.Dir + "/scheduler.conf":                   ControlPlane,
	kubeletClient:                                  KubeletClient,
	kubeletCertificate:                             KubeletServing,
}

// Expiry is the certificate that expires first among a host's certificates of one kind.
type Expiry struct {
	*x509.Certificate
	File string
}

// Expiries says when the certificates of a host expire.
type Expiries struct {
	// First has the certificate that expires first, for each kind that the host has.
	First map[Kind]Expiry
	// Interrupted says that components may still use the certificates from before the last renewal.
	Interrupted bool
}

// listScript prints the line "file PATH" for each argument that exists, and then the file's certificates in PEM. From a
// kubeconfig (*.conf) it prints the embedded client certificate. Private keys stay on the host.
const listScript = `for f; do
	[ -e "$f" ] || continue
	echo "file $f"
	case $f in *.conf) sed -n 's/^ *client-certificate-data: *//p' "$f" | base64 -d ;; *) cat "$f" ;; esac | sed -n '/BEGIN CERTIFICATE/,/END CERTIFICATE/p'
	echo
done`

// ErrDamaged is in the error for a file that must have a certificate, and has none.
var ErrDamaged = errors.New("is missing or has no valid certificate")

// ReadExpiries reads the certificates of a host. If the error matches ErrDamaged, the result still has the intact certificates.
func ReadExpiries(ctx context.Context, h host.Host) (Expiries, error) {
	e := Expiries{First: map[Kind]Expiry{}}
	files := slices.Sorted(maps.Keys(kindByFile))
	out, err := h.Run(ctx, host.Command{Args: append([]string{"sh", "-c", listScript, "kubeinit-certificates", renewingFile}, files...)})
	if err != nil {
		return e, err
	}
	texts := map[string]string{} // the certificates in PEM, for each file that exists
	for _, part := range strings.Split("\n"+out.Stdout, "\nfile ")[1:] {
		file, text, _ := strings.Cut(part, "\n")
		texts[file] = strings.TrimSpace(text)
	}
	_, e.Interrupted = texts[renewingFile]
	_, isControlPlane := texts[kube.AdminConf]
	var errs []error
	for _, file := range files {
		text, exists := texts[file]
		// A control plane must have all files in kubeadm's directory. Any other file may be absent.
		required := isControlPlane && strings.HasPrefix(file, kube.Dir)
		if !exists && !required {
			continue
		}
		if text == "" && strings.HasSuffix(file, ".conf") { // a kubeconfig may have other credentials
			continue
		}
		cert, err := parseCertificate([]byte(text))
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %s %w", h.Name(), file, ErrDamaged))
			continue
		}
		kind := kindByFile[file]
		if first, found := e.First[kind]; !found || cert.NotAfter.Before(first.NotAfter) {
			e.First[kind] = Expiry{cert, file}
		}
	}
	return e, errors.Join(errs...)
}

// EndsWithin reports whether a certificate of a kind expires within d. It reports false if the host has no such certificate.
//
// A kubelet replaces its client certificate by itself, after at most 90 % of the lifetime (client-go, util/certificate,
// jitteryDuration). Only in the last tenth has that rotation failed, so for KubeletClient, d is capped at that tenth.
func (e Expiries) EndsWithin(kind Kind, d time.Duration) bool {
	c, found := e.First[kind]
	if found && kind == KubeletClient {
		d = max(0, min(d, c.NotAfter.Sub(c.NotBefore)/10))
	}
	return found && time.Until(c.NotAfter) < d
}

// String says when the certificate expires.
func (e Expiry) String() string {
	if time.Until(e.NotAfter) < 0 {
		return e.File + " expired on " + e.NotAfter.Format(time.DateOnly)
	}
	return e.File + " expires on " + e.NotAfter.Format(time.DateOnly)
}
