package certs

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// Server returns the URL of the API, and the CA of the API's certificate in PEM. name has the form of KubeconfigOptions.Server.
func Server(ctx context.Context, inv *inventory.Inventory, api *kube.Client, name string) (url string, ca []byte, err error) {
	server, err := serverOf(inv, name)
	if err != nil {
		return "", nil, err
	}
	plane, err := api.ReadyControlPlane(ctx)
	if err != nil {
		return "", nil, err
	}
	ca, err = serverCA(ctx, plane, server)
	return "https://" + server, ca, err
}

// serverCA returns the cluster's CA in PEM. It fails if the API server's certificate lacks the name in server, which is NAME:PORT.
func serverCA(ctx context.Context, plane host.Host, server string) ([]byte, error) {
	if err := checkServerName(ctx, plane, server); err != nil {
		return nil, err
	}
	return plane.ReadFile(ctx, "/etc/kubernetes/pki/ca.crt")
}

// serverOf completes a value of KubeconfigOptions.Server to NAME:PORT.
func serverOf(inv *inventory.Inventory, name string) (string, error) {
	name = cmp.Or(name, inv.Cluster.EndpointName())
	port := portOf(inv, strings.Trim(name, "[]"))
	if a, err := netip.ParseAddr(strings.Trim(name, "[]")); err == nil {
		return netip.AddrPortFrom(a, port).String(), nil
	}
	if !strings.Contains(name, ":") {
		name = net.JoinHostPort(name, strconv.Itoa(int(port)))
	}
	hostName, portText, splitErr := net.SplitHostPort(name)
	givenPort, portErr := strconv.ParseUint(portText, 10, 16)
	validName := splitErr == nil && hostName != "" && !strings.ContainsAny(hostName, "/@ ")
	validPort := portErr == nil && givenPort != 0
	if !validName || !validPort {
		return "", cli.Usage(fmt.Errorf("server %q: want a name or an address, with or without a port", name))
	}
	return name, nil
}

// portOf returns the port at which a name or an address serves the API. An API server has kubeadm's port, but clients may
// also reach the API through HAProxy on a load balancer, or through kubeinit's API proxy. That proxy forwards to the nearest
// API server, and listens on the loopback interface of the nodes and on load balancers.
func portOf(inv *inventory.Inventory, name string) uint16 {
	address, _ := netip.ParseAddr(name) // invalid for a name
	matchesName := func(h *inventory.Host) bool {
		if address.IsValid() && (address == h.NodeIP || address == h.SecondIP) {
			return true
		}
		return strings.EqualFold(name, h.Name) || strings.EqualFold(name, h.SSH.Address)
	}
	switch {
	case inv.Cluster.Endpoint == inventory.EndpointHAProxy:
		return plan.HAProxyPort
	case name == inv.Cluster.EndpointName(), name == "localhost", address.IsLoopback():
		return plan.ProxyPort // the endpoint's name resolves to the loopback address
	case len(inv.With(inventory.LoadBalancer)) == 0, slices.ContainsFunc(inv.With(inventory.ControlPlane), matchesName):
		return kubeadm.APIPort // the name leads directly to an API server
	}
	return plan.ProxyPort // any other name is taken to be a load balancer
}

// checkServerName checks that the API server's certificate is valid for this name.
func checkServerName(ctx context.Context, plane host.Host, server string) error {
	cert, err := readCertificate(ctx, plane, apiCertificate)
	if err != nil {
		return err
	}
	name, _, err := net.SplitHostPort(server)
	if err != nil {
		return err
	}
	if err := cert.VerifyHostname(name); err != nil {
		return cli.Hint(fmt.Errorf("%s: %s: %w", plane.Name(), apiCertificate, err),
			"use a name that is in the certificate; kubeinit apply adds the inventory's externalNames")
	}
	return nil
}
