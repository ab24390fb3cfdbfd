package verify

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/smoketest"
)

// serviceCheck checks that a node reaches the cluster's DNS and API by the addresses of their
// Services, as its pods do.
type serviceCheck struct {
	api     *kube.Client
	program func(host string) string // kubeinit on the node
	request smoketest.Request
}

func (b *checker) serviceCheck() *serviceCheck {
	d := b.cfg.Decisions
	api := d.ServiceSubnet.Masked().Addr().Next() // the first one, as the API server itself has it
	return &serviceCheck{api: b.cfg.API, program: b.cfg.Program, request: smoketest.Request{
		DNS: &smoketest.DNS{Server: netip.AddrPortFrom(d.DNSService, 53), Name: "kubernetes.default.svc." + d.DNSDomain + ".", Want: api},
		API: &smoketest.API{Address: netip.AddrPortFrom(api, 443), CA: "/etc/kubernetes/pki/ca.crt"},
	}}
}

func (s *serviceCheck) run(ctx context.Context, h host.Host) error {
	// Without a cluster there is nothing to wait for.
	if _, err := s.api.Plane(ctx); err != nil {
		return fmt.Errorf("node %s: %w", h.Name(), err)
	}
	faults, err := runSmokeTest(ctx, h, s.program(h.Name()), s.request)
	errs := []error{err}
	for _, f := range faults {
		hint := "kubectl -n kube-system get pods -o wide -l 'k8s-app in (kube-dns, kube-proxy)'"
		if f.What == smoketest.WhatAPI {
			hint = "kubectl get endpointslices -l kubernetes.io/service-name=kubernetes; " + hint
		}
		errs = append(errs, cli.Hint(fmt.Errorf("node %s: %s: %s", h.Name(), f.What, f.Text), hint))
	}
	return errors.Join(errs...)
}

// runSmokeTest runs a smoketest request on a host.
func runSmokeTest(ctx context.Context, h host.Host, program string, r smoketest.Request) ([]smoketest.Fault, error) {
	c := host.Command{Args: []string{program, "agent", "prove"}, Stdin: bytes.NewReader(r.JSON())}
	out, err := h.Run(ctx, c)
	if err != nil {
		return nil, fmt.Errorf("node %s: %w", h.Name(), err)
	}
	a, err := smoketest.ParseAnswer([]byte(out.Stdout))
	if err != nil {
		return nil, fmt.Errorf("node %s: %s agent prove: %w", h.Name(), program, err)
	}
	return a.Faults, nil
}

// checkCoreDNS checks that all CoreDNS replicas are up to date and available.
func checkCoreDNS(ctx context.Context, a *kube.Client) error {
	plane, err := a.Plane(ctx)
	if err != nil {
		return fmt.Errorf("CoreDNS: %w", err)
	}
	c := kube.Kubectl("-n", "kube-system", "get", "deployment", "coredns", "-o", "json")
	out, err := plane.Run(ctx, c)
	if err != nil {
		return fmt.Errorf("CoreDNS: %w", err)
	}
	said := fmt.Sprintf("(%s: %s)", plane.Name(), strings.Join(c.Args, " "))
	var d struct {
		Metadata kubeobj.Metadata
		Spec     struct{ Replicas int }
		Status   struct {
			ObservedGeneration                 int64
			UpdatedReplicas, AvailableReplicas int
		}
	}
	if err := json.Unmarshal([]byte(out.Stdout), &d); err != nil {
		return fmt.Errorf("CoreDNS: %w %s", err, said)
	}
	if d.Status.ObservedGeneration < d.Metadata.Generation || d.Spec.Replicas < 1 ||
		min(d.Status.UpdatedReplicas, d.Status.AvailableReplicas) < d.Spec.Replicas {
		return kube.Progress(min(d.Status.UpdatedReplicas, d.Status.AvailableReplicas), cli.Hint(fmt.Errorf("CoreDNS: %d of %d replicas are up to date and %d available %s", d.Status.UpdatedReplicas, d.Spec.Replicas, d.Status.AvailableReplicas, said),
			"kubectl -n kube-system describe pods -l k8s-app=kube-dns"))
	}
	return nil
}
