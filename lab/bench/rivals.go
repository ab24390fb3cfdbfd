//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// Names of other people's userspace tunnels.
const (
	tailscale = "tailscale"
	nebula    = "nebula"
)

// rivalsModule pins their versions. It is a module of its own, so that nobody who uses ours
// gets what they need.
const rivalsModule = "lab/bench/rivals"

// upTailscale runs the fork of wireguard-go that Tailscale is built with, set up as
// wireguard-go is.
func upTailscale(ctx context.Context, w *netlab.World, p programs) ([]*netlab.Process, error) {
	return upDevice(ctx, w, p.tailscale)
}

// nebulaHost is a member of a Nebula network.
type nebulaHost struct {
	name, underlay string
	address        netip.Prefix // in the tunnel, with the length of the network's prefix
	lan            string       // the prefix behind the host; may be empty
}

// nebulaConfig has the host map, the MTU and the routes as its arguments. What the firewall must say for LANs behind a
// host is in Nebula's examples/config.yml, local_cidr.
const nebulaConfig = `pki: {ca: ca.crt, cert: own.crt, key: own.key}
static_host_map: {%s}
lighthouse: {am_lighthouse: false}
listen: {host: 0.0.0.0, port: 4242}
tun: {dev: nebula1, mtu: %d, unsafe_routes: [%s]}
cipher: aes
logging: {level: warning}
firewall:
  outbound: [{port: any, proto: any, host: any, local_cidr: 0.0.0.0/0}]
  inbound: [{port: any, proto: any, host: any, local_cidr: 0.0.0.0/0}]
`

// upNebula runs Nebula with its defaults, which include AES-256-GCM, and an MTU that leaves no fragments.
func upNebula(ctx context.Context, w *netlab.World, p programs) ([]*netlab.Process, error) {
	var hosts []nebulaHost
	for i, s := range sides() {
		hosts = append(hosts, nebulaHost{s.host, s.underlay, netip.MustParsePrefix(fmt.Sprintf("10.99.0.%d/24", i+1)), s.lan})
	}
	return upNebulaStar(ctx, w, p, hosts[0], hosts[1:])
}

// upNebulaStar connects a centre with each of its peers. The first process is that of the centre.
func upNebulaStar(ctx context.Context, w *netlab.World, p programs, centre nebulaHost, peers []nebulaHost) ([]*netlab.Process, error) {
	authority := w.Host(centre.name)
	if _, err := authority.Run(ctx, p.nebulaCert, "ca", "-name", "bench"); err != nil {
		return nil, err
	}
	var processes []*netlab.Process
	for _, h := range append([]nebulaHost{centre}, peers...) {
		known := []nebulaHost{centre}
		if h == centre {
			known = peers
		}
		if err := h.configure(ctx, w, p, authority, known); err != nil {
			return processes, err
		}
		daemon, err := w.Host(h.name).Start(context.WithoutCancel(ctx), p.nebula, "-config", "config.yml")
		if err != nil {
			return processes, err
		}
		processes = append(processes, daemon)
		if err := await(ctx, w, h.name, daemon, "ip route get "+known[0].address.Addr().String()+" oif nebula1"); err != nil {
			return processes, err
		}
		if err := clampMSS(ctx, w, h.name); err != nil {
			return processes, err
		}
	}
	return processes, nil
}

// configure gives a host its certificate, and a configuration with the endpoints and LANs of its peers.
func (h nebulaHost) configure(ctx context.Context, w *netlab.World, p programs, authority *netlab.Host, peers []nebulaHost) error {
	_, err := authority.Run(ctx, p.nebulaCert, "sign", "-name", h.name, "-networks", h.address.String(), "-unsafe-networks", h.lan)
	if err != nil {
		return err
	}
	host := w.Host(h.name)
	for from, to := range map[string]string{"ca.crt": "ca.crt", h.name + ".crt": "own.crt", h.name + ".key": "own.key"} {
		text, err := authority.ReadFile(from)
		if err := errors.Join(err, host.WriteFile(to, text, 0o600)); err != nil {
			return err
		}
	}
	var endpoints, routes []string
	for _, peer := range peers {
		endpoints = append(endpoints, fmt.Sprintf(`"%s": ["%s:4242"]`, peer.address.Addr(), peer.underlay))
		if peer.lan != "" {
			routes = append(routes, fmt.Sprintf("{route: %s, via: %s, mtu: %d}", peer.lan, peer.address.Addr(), innerMTU))
		}
	}
	config := fmt.Appendf(nil, nebulaConfig, strings.Join(endpoints, ", "), innerMTU, strings.Join(routes, ", "))
	return host.WriteFile("config.yml", config, 0o600)
}
