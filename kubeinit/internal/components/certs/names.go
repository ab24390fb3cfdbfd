package certs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// apiNames is the action that adds external names (SANs) to an API server's certificate. A renewal does not add names,
// because kubeadm copies them from the old certificate (cmd/kubeadm/app/phases/certs/renewal, certToConfig).
type apiNames struct {
	cluster kubeadm.Cluster
	node    kubeadm.Node
	wanted  []string
}

// AddNames returns the action that adds the wanted names to a control plane's API server certificate.
func AddNames(c kubeadm.Cluster, n kubeadm.Node, wanted []string) phase.Action {
	return &apiNames{cluster: c, node: n, wanted: wanted}
}

// String is the title of the step.
func (*apiNames) String() string { return "names in the API server's certificate" }

// missingNames returns the wanted names that the API server's certificate on a control plane lacks.
func missingNames(ctx context.Context, h host.Host, wanted []string) ([]string, error) {
	cert, err := readCertificate(ctx, h, apiCertificate)
	if err != nil {
		return nil, err
	}
	var missing []string
	for _, name := range wanted {
		if cert.VerifyHostname(name) != nil {
			missing = append(missing, name)
		}
	}
	return missing, nil
}

// Observe reports the names that the certificate lacks. A control plane without a certificate needs no change: it joins
// in this run, and gets its names from the ConfigMap kubeadm-config.
func (n *apiNames) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	missing, err := missingNames(ctx, h, n.wanted)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil || len(missing) == 0 {
		return nil, err
	}
	return []phase.Change{{What: n.String(), To: "+" + strings.Join(missing, " +")}}, nil
}

// reissueScript has kubeadm generate a certificate and key in a temporary directory, and moves both into place when they
// are complete. $1 is kubeadm's configuration file, and $2 is that directory.
const reissueScript = `set -eu
config=$1 dir=$2 pki=/etc/kubernetes/pki
trap 'rm -rf "$dir"' EXIT
trap 'exit 1' HUP INT TERM
rm -rf "$dir"
mkdir -m 700 "$dir"
cp "$pki/ca.crt" "$pki/ca.key" "$dir"
kubeadm init phase certs apiserver --config "$config"
mv -f "$dir/apiserver.key" "$dir/apiserver.crt" "$pki"
`

const reissueDir = "/etc/kubernetes/kubeinit-names"

// reissue gives the API server of a control plane a new key and certificate. The certificate has the names of the
// old certificate, the cluster's names and extraNames.
func reissue(ctx context.Context, h host.Host, c kubeadm.Cluster, n kubeadm.Node, extraNames []string) error {
	old, err := readCertificate(ctx, h, apiCertificate)
	if err != nil {
		return err
	}
	names := append(append([]string{}, c.CertSANs...), extraNames...)
	names = append(names, old.DNSNames...)
	for _, ip := range old.IPAddresses {
		names = append(names, ip.String())
	}
	c.CertSANs = names
	text, err := kubeadm.Certificates(c, n, reissueDir)
	if err != nil {
		return err
	}
	return kube.WithConfig(ctx, h, "names", text, func(file string) error {
		_, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", reissueScript, "kubeinit-names", file, reissueDir}})
		if err != nil {
			return cli.Hint(fmt.Errorf("issue a certificate with %s: %w", strings.Join(extraNames, ", "), err),
				"if the CA key is kept elsewhere: sign "+apiCertificate+" there, with these names")
		}
		return nil
	})
}

// Apply issues a new certificate. The API server reloads it without a restart
// (k8s.io/apiserver/pkg/server/dynamiccertificates, DynamicCertKeyPairContent).
func (n *apiNames) Apply(ctx context.Context, h host.Host, _ func(string)) error {
	// Undo needs no record, but no action may change a host outside a run with a journal (kubeinit's log for rollbacks).
	if _, err := journal.From(ctx); err != nil {
		return err
	}
	missing, err := missingNames(ctx, h, n.wanted)
	if err != nil {
		return err
	}
	return reissue(ctx, h, n.cluster, n.node, missing)
}

// Verify calls the API server by each name.
func (n *apiNames) Verify(ctx context.Context, h host.Host) error {
	if err := action.Verify(ctx, h, n); err != nil {
		return err
	}
	server := "https://" + netip.AddrPortFrom(n.node.Address, kubeadm.APIPort).String()
	const reloadTimeout = 90 * time.Second // without a notification, the server reloads every minute
	for _, name := range n.wanted {
		if err := kube.Poll(ctx, reloadTimeout, func() error {
			_, err := h.Run(ctx, kube.Kubectl("--server", server, "--tls-server-name", name, "get", "--raw", "/readyz"))
			return err
		}); err != nil {
			return fmt.Errorf("the API server does not answer as %s: %w", name, err)
		}
	}
	return nil
}

// Undo does nothing: more names do no harm.
func (*apiNames) Undo(context.Context, host.Host) error { return nil }

// addNames does the job of apiNames as part of a renewal (see Renew): it adds the inventory's external names that the API
// server's certificate on h lacks. entry is the inventory entry of h.
func (r *renewal) addNames(ctx context.Context, entry *inventory.Host, h host.Host) error {
	if len(r.inv.Cluster.ExternalNames) == 0 {
		return nil
	}
	missing, err := missingNames(ctx, h, r.inv.Cluster.ExternalNames)
	if err != nil || len(missing) == 0 {
		return err
	}
	// kubeadm's configuration also needs the decisions: the values that kubeinit has derived and stored for this cluster.
	text, err := h.ReadFile(ctx, kube.DecisionsFile)
	if err != nil {
		return err
	}
	d, err := plan.DecodeDecisions(text)
	if err != nil {
		return fmt.Errorf("%s: %s: %w", h.Name(), kube.DecisionsFile, err)
	}
	c, err := kubeadm.ClusterOf(r.inv, *d)
	if err != nil {
		return err
	}
	node := kubeadm.Node{Name: entry.Name, Address: entry.NodeIP, Second: entry.SecondIP, ControlPlane: true, Worker: true}
	if err := reissue(ctx, h, c, node, missing); err != nil {
		return err
	}
	r.log(fmt.Sprintf("%s: added %s to the API server's certificate; kubeinit apply records this for future control planes",
		entry.Name, strings.Join(missing, ", ")))
	return nil
}
