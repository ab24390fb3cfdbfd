//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"

	"github.com/planetmesh/planetmesh/lab/kubelab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// twoSites has the names and addresses of the page. The gateway of Zurich is the default router of its LAN, and the
// gateway of Lagos is not.
func twoSites() netlab.Topology {
	prefixes := func(s string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(s)} }
	on := func(net, name, address string) netlab.Iface {
		return netlab.Iface{Net: net, Name: name, Addrs: prefixes(address)}
	}
	return netlab.Topology{
		Nets: []netlab.Net{
			{Name: "underlay", Prefixes: prefixes("203.0.113.0/24")},
			{Name: "lan10", Prefixes: prefixes("192.168.10.0/24")},
			{Name: "lan20", Prefixes: prefixes("192.168.20.0/24")},
		},
		Hosts: []netlab.HostSpec{
			{Name: "zurich", Interfaces: []netlab.Iface{on("underlay", "eth0", "203.0.113.10/24"), on("lan10", "eth1", "192.168.10.1/24")}},
			{Name: "lagos", Interfaces: []netlab.Iface{on("underlay", "eth0", "203.0.113.20/24"), on("lan20", "eth1", "192.168.20.2/24")}},
			{Name: "server", Interfaces: []netlab.Iface{on("lan10", "eth0", "192.168.10.50/24")}, Gateways: []netip.Addr{netip.MustParseAddr("192.168.10.1")}},
			{Name: "host", Interfaces: []netlab.Iface{on("lan20", "eth0", "192.168.20.50/24")}},
		},
	}
}

// meshSteps are those of the page, as the laboratory runs them.
func meshSteps() ([]step, error) {
	steps, err := readPage(meshPage)
	if err != nil {
		return nil, err
	}
	return steps, adapt(steps, []replacement{
		{"amd64", runtime.GOARCH},
		{"meshd issuer add gw-lagos", "meshd issuer add gw-lagos --yes"}, // there is no terminal for the question
	})
}

// followMesh follows the tutorial of the mesh on two Debian machines that have the package in root's home directory.
func followMesh(ctx context.Context, r *reader, dist string) (err error) {
	steps, err := meshSteps()
	if err != nil {
		return err
	}
	found, _ := filepath.Glob(filepath.Join(dist, "meshd_*_"+runtime.GOARCH+".deb")) // a bad pattern matches nothing
	if len(found) != 1 {
		return fmt.Errorf("%s has %d packages of meshd for %s, want one", dist, len(found), runtime.GOARCH)
	}
	deb, err := os.ReadFile(found[0])
	if err != nil {
		return err
	}
	topology := twoSites()
	world, err := kubelab.StartMachines(ctx, topology, func(format string, args ...any) { fmt.Fprintf(r.out, format+"\n", args...) })
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, world.Close()) }()
	for _, gateway := range topology.Routers() {
		if err := world.Host(gateway).WriteFile(ctx, "/root/"+filepath.Base(found[0]), deb, 0o644); err != nil {
			return err
		}
	}
	r.pages++
	return r.follow(ctx, steps, func(ctx context.Context, prompt, script string) (*netlab.Cmd, error) {
		switch prompt {
		case "zurich", "lagos":
			return world.Host(prompt).Command(ctx, "sh", "-ec", "cd /root\n"+script), nil
		case "host":
			return world.Net().Host(prompt).Command(ctx, "sh", "-ec", script), nil
		}
		return nil, fmt.Errorf("the laboratory has no machine %s", prompt)
	}, func(name, _ string) error { return fmt.Errorf("the page does not say which machine has %s", name) })
}
