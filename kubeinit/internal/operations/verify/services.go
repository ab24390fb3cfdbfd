package verify

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
)

// serviceCheck checks that a node reaches the cluster's DNS and API by the addresses of their
// Services, as its pods do, and that the cluster's DNS resolves external names.
type serviceCheck struct {
	api     *kube.Client
	program func(host string) string // the path of kubeinit on a node
	job     probe.ServicesJob
}

// serviceCheck returns the check for the Service addresses and the DNS domain of this cluster.
func (b *checker) serviceCheck() *serviceCheck {
	d := b.cfg.Decisions
	api := d.ServiceSubnet.Masked().Addr().Next() // The API server gives the first address to the Service kubernetes.
	return &serviceCheck{api: b.cfg.API, program: b.cfg.Program, job: probe.ServicesJob{
		DNS: netip.AddrPortFrom(d.DNSService, 53), Name: "kubernetes.default.svc." + d.DNSDomain + ".",
		API: netip.AddrPortFrom(api, 443), CAFile: "/etc/kubernetes/pki/ca.crt",
		// With systemd-resolved, the kubelet gives CoreDNS the first file; the second file names only the local stub.
		ResolvConfs: []string{"/run/systemd/resolve/resolv.conf", "/etc/resolv.conf"},
	}}
}

// run has an agent on the node query both Services, and returns an error with a hint for each query that fails.
func (s *serviceCheck) run(ctx context.Context, h host.Host) error {
	// Without a cluster there is nothing to wait for.
	if _, err := s.api.ReadyControlPlane(ctx); err != nil {
		return fmt.Errorf("node %s: %w", h.Name(), err)
	}
	r, err := probe.CheckServices(ctx, h, agentArgs(s.program(h.Name())), s.job)
	if err != nil {
		return fmt.Errorf("node %s: %w", h.Name(), err)
	}
	// r has an error text for each query that has failed. Upstream is the query for an external name.
	if r.Upstream != "" && !s.forwards(ctx) {
		r.Upstream = "" // CoreDNS is not meant to resolve external names, so this failure does not count.
	}
	const pods = "kubectl -n kube-system get pods -o wide -l 'k8s-app in (kube-dns, kube-proxy)'"
	dns := fmt.Sprintf("dns: %s of %s over ", s.job.Name, s.job.DNS)
	var errs []error
	for _, c := range []struct{ what, err, hint string }{
		{dns + "UDP", r.UDP, pods},
		{dns + "TCP", r.TCP, pods},
		{"upstream DNS", r.Upstream, "the resolvers must accept queries from the pods of CoreDNS, and have a route back to them: kubectl -n kube-system logs -l k8s-app=kube-dns"},
		{"api: the API at " + s.job.API.String(), r.API, "kubectl get endpointslices -l kubernetes.io/service-name=kubernetes; " + pods},
	} {
		if c.err != "" {
			errs = append(errs, cli.Hint(fmt.Errorf("node %s: %s: %s", h.Name(), c.what, c.err), c.hint))
		}
	}
	return errors.Join(errs...)
}

// forwards reports whether CoreDNS forwards queries for external names. An administrator may have made CoreDNS answer
// only for the cluster's names. If the Corefile cannot be read, the result is true.
func (s *serviceCheck) forwards(ctx context.Context) bool {
	corefile, err := s.api.Kubectl(ctx, "-n", "kube-system", "get", "configmap", "coredns", "-o", "jsonpath={.data.Corefile}")
	return err != nil || forwardAll.MatchString(corefile)
}

// forwardAll matches the line of a Corefile that forwards the root zone.
var forwardAll = regexp.MustCompile(`(?m)^\s*forward\s+\.\s`)

// agentArgs returns the command that runs probe.Serve.
func agentArgs(program string) []string { return []string{program, "agent", "prove"} }
