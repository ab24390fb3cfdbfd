//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// TCP ports of the hosts.
const (
	sshPort         = 22
	apiPort         = 6443
	proxyHealthPort = 10256
	nodePort        = 30080 // of startWeb
)

// probedPorts are those of etcd, the API server, the API proxy, the kubelet, kube-proxy, the controller manager and the scheduler.
var probedPorts = []uint16{sshPort, 2379, 2380, 2381, apiPort, 7443, 10248, 10249, 10250, proxyHealthPort, 10257, 10259, nodePort}

// probeTimeout lets the kernel repeat a SYN once.
const probeTimeout = 2 * time.Second

// probePorts connects to all hosts from the workstation and from the stranger. The stranger also routes the first node address to
// the founder, as any neighbour in a provider's LAN can. exposed are the ports that the inventory opens. Those ports and that of SSH
// must answer at the founder's public address, and other ports must answer nowhere. Nothing may answer at the node address.
func (m *machines) probePorts(ctx context.Context, exposed []uint16) error {
	stranger := m.Net().Host(kubelab.Stranger)
	nodeAddress := netip.MustParseAddr("10.77.0.1")
	if _, err := stranger.Run(ctx, "ip", "route", "replace", nodeAddress.String(), "via", m.address(founder).String()); err != nil {
		return err
	}
	var (
		probes sync.WaitGroup
		mu     sync.Mutex // guards errs
		errs   []error
	)
	allowed := append([]uint16{sshPort}, exposed...)
	probe := func(from string, to netip.Addr, required ...uint16) {
		for _, port := range probedPorts {
			probes.Go(func() {
				target := netip.AddrPortFrom(to, port)
				err := m.connect(ctx, from, target)
				mu.Lock()
				defer mu.Unlock()
				switch {
				case err == nil && (to == nodeAddress || !slices.Contains(allowed, port)):
					errs = append(errs, fmt.Errorf("%s is exposed to the %s", target, from))
				case err != nil && slices.Contains(required, port):
					errs = append(errs, fmt.Errorf("%s does not answer the %s: %w", target, from, err))
				}
			})
		}
	}
	for _, h := range m.Hosts() {
		if !h.On() {
			continue
		}
		required := []uint16{sshPort}
		if h.Name() == founder {
			required = allowed
			probe(kubelab.Stranger, nodeAddress)
		}
		probe(kubelab.Stranger, m.address(h.Name()), required...)
		probe(m.Operator().Net().Name(), m.address(h.Name()), required...)
	}
	probes.Wait()
	return errors.Join(errs...)
}

func (m *machines) connect(ctx context.Context, from string, to netip.AddrPort) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := m.Net().Host(from).Dial(ctx, "tcp", to.String())
	if err != nil {
		return err
	}
	return conn.Close()
}

// checkMembers fails for each member of the mesh that the inventory lacks.
func (m *machines) checkMembers(ctx context.Context) error {
	inventory, err := m.readFile(ctx, inventoryFile)
	if err != nil {
		return err
	}
	out, err := m.readGrants(ctx)
	if err != nil {
		return err
	}
	var grants struct{ Members []struct{ Gateway string } }
	if err := json.Unmarshal([]byte(out), &grants); err != nil || len(grants.Members) == 0 {
		return errors.Join(fmt.Errorf("meshd grants lists no member: %s", out), err)
	}
	var errs []error
	for _, member := range grants.Members {
		if !strings.Contains(inventory, "{name: "+member.Gateway+",") {
			errs = append(errs, fmt.Errorf("%s is a member of the mesh, and not in the inventory", member.Gateway))
		}
	}
	return errors.Join(errs...)
}

// readGrants returns the output of meshd grants on the first running issuer.
func (m *machines) readGrants(ctx context.Context) (string, error) {
	errs := []error{errors.New("no running host is an issuer")}
	for _, h := range m.Hosts() {
		if !h.On() {
			continue
		}
		out, err := h.Exec(ctx, "meshd", "grants", "--json")
		if err == nil {
			return out, nil
		}
		errs = append(errs, err)
	}
	return "", errors.Join(errs...)
}
