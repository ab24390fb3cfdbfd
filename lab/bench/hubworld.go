//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// Each peer of the hub runs the hub's program, and is itself the end of its traffic. Peer 0 is the quiet peer.
//
//	near, peer1 … peerN ─ wan ─ hub ─ hubLAN ─ far
const (
	hubHost       = "hub"
	hubUnderlay   = "198.18.255.2"
	peersUnderlay = "198.18.0.0/17"
	hubLAN        = "192.168.2.0/24"
	// hubTimeout bounds the start of a hub and all its peers.
	hubTimeout = 10 * time.Minute
)

// hubPeer is the number of a peer.
type hubPeer int

func (p hubPeer) host() string {
	if p == 0 {
		return near
	}
	return fmt.Sprint("peer", int(p))
}

func (p hubPeer) underlay() string { return fmt.Sprintf("198.18.%d.2", p) }
func (p hubPeer) address() string  { return fmt.Sprintf("10.1.%d.1", p) }

// yield gives all threads of a busy peer the lowest priority. Otherwise the hub would get the CPU share of one process
// among a hundred, and the figures would describe the kernel's scheduler.
func (p hubPeer) yield(process *netlab.Process) error {
	const lowestPriority = 19
	if p.host() == near {
		return nil
	}
	return unix.Setpriority(unix.PRIO_PGRP, process.Pid(), lowestPriority)
}

// hubTopology gives each peer a network of its own.
func hubTopology(busy int) netlab.Topology {
	var t netlab.Topology
	attach := func(router *netlab.HostSpec, name, address string) netlab.HostSpec {
		own := netip.MustParsePrefix(address + "/24")
		nextHop := netip.PrefixFrom(own.Masked().Addr().Next(), own.Bits())
		t.Nets = append(t.Nets, netlab.Net{Name: name, Prefixes: []netip.Prefix{own.Masked()}})
		router.Interfaces = append(router.Interfaces, netlab.Iface{Net: name, Name: name, Addrs: []netip.Prefix{nextHop}})
		return netlab.HostSpec{
			Name:       name,
			Gateways:   []netip.Addr{nextHop.Addr()},
			Interfaces: []netlab.Iface{{Net: name, Name: "eth0", Addrs: []netip.Prefix{own}}},
			Sysctls:    map[string]string{"net.ipv4.tcp_no_metrics_save": "1"},
		}
	}
	router := netlab.HostSpec{Name: wan, Forward: true}
	for peer := range hubPeer(busy + 1) {
		t.Hosts = append(t.Hosts, attach(&router, peer.host(), peer.underlay()))
	}
	hub := attach(&router, hubHost, hubUnderlay)
	hub.Forward = true
	server := attach(&hub, far, "192.168.2.10")
	t.Hosts = append(t.Hosts, router, hub, server)
	return t
}

// connectHub returns a world in which all peers reach far. The only process of the bed is the hub. The caller closes
// the bed, also after an error.
func connectHub(ctx context.Context, c hubCase, p programs) (bed, error) {
	ctx, cancel := context.WithTimeout(ctx, hubTimeout)
	defer cancel()
	lab, err := meshlab.Start(ctx, hubTopology(c.busy), p.meshd)
	if err != nil {
		return bed{}, err
	}
	b := bed{world: lab.World()}
	if err := runAll(ctx, b.world, far, "ip route change default via 192.168.2.1 congctl cubic"); err != nil {
		return b, err
	}
	for peer := range hubPeer(c.busy + 1) {
		isolate := "ip route add unreachable " + peersUnderlay
		if err := runAll(ctx, b.world, peer.host(), "ip address add "+peer.address()+"/32 dev lo", isolate); err != nil {
			return b, err
		}
	}
	var hub *netlab.Process
	switch c.variant {
	case meshd:
		hub, err = upMeshHub(ctx, lab, c.busy)
	case wireguard:
		hub, err = upDeviceHub(ctx, b.world, p.wireguard, c.busy)
	case tailscale:
		hub, err = upDeviceHub(ctx, b.world, p.tailscale, c.busy)
	case nebula:
		hub, err = upNebulaHub(ctx, b.world, p, c.busy)
	}
	if err != nil {
		return b, err
	}
	b.processes = []*netlab.Process{hub}
	for peer := range hubPeer(c.busy + 1) {
		if _, err := b.world.Host(peer.host()).Ping(ctx, b.world.Host(far).Addr()); err != nil {
			return b, fmt.Errorf("%s does not answer %s: %w%s", far, peer.host(), err, b.logs())
		}
	}
	return b, nil
}

// A full mesh of 100 gateways does not converge on two cores. The peers therefore reach only the hub, which does not
// relay, and do as little as possible about each other.
const (
	hubConfig  = "relay: off"
	peerConfig = "{accept: [" + hubLAN + "], keepHost: true, metered: true, portMapping: off}"
)

// upMeshHub lets all peers join before the first peer starts, so that the mesh converges once.
func upMeshHub(ctx context.Context, lab *meshlab.Lab, busy int) (*netlab.Process, error) {
	gateway := func(host, prefix string) meshlab.Gateway {
		return meshlab.Gateway{Host: host, Site: host, Prefixes: []netip.Prefix{netip.MustParsePrefix(prefix)}}
	}
	run := func(name, config string) error {
		host := lab.World().Host(name)
		file := filepath.Join(host.Dir(), "meshd.yaml")
		if err := host.WriteFile(file, []byte(config), 0o600); err != nil {
			return err
		}
		return lab.Run(ctx, name, "--config", file)
	}
	if _, err := lab.Init(ctx, "bench", gateway(hubHost, hubLAN)); err != nil {
		return nil, err
	}
	if err := run(hubHost, hubConfig); err != nil {
		return nil, err
	}
	var hosts []string
	for peer := range hubPeer(busy + 1) {
		ticket, err := lab.Ticket(ctx, hubHost, gateway(peer.host(), peer.address()+"/32"))
		if err != nil {
			return nil, err
		}
		if _, err := lab.Join(ctx, peer.host(), ticket); err != nil {
			return nil, err
		}
		hosts = append(hosts, peer.host())
	}
	return lab.Process(hubHost), forEach(hosts, func(i int) error {
		if err := run(hosts[i], peerConfig); err != nil {
			return err
		}
		return hubPeer(i).yield(lab.Process(hosts[i]))
	})
}

func upDeviceHub(ctx context.Context, w *netlab.World, program string, busy int) (*netlab.Process, error) {
	hub, hubKey, err := startDevice(ctx, w, hubHost, program)
	if err != nil {
		return nil, err
	}
	var peers strings.Builder
	for peer := range hubPeer(busy + 1) {
		daemon, key, err := startDevice(ctx, w, peer.host(), program)
		if err != nil {
			return nil, err
		}
		if err := peer.yield(daemon); err != nil {
			return nil, err
		}
		peers.WriteString(devicePeer(key, peer.underlay(), peer.address()))
		route := "ip route add " + hubLAN + " dev wg0 src " + peer.address()
		if err := runAll(ctx, w, peer.host(), "wg set wg0"+devicePeer(hubKey, hubUnderlay, hubLAN), route); err != nil {
			return nil, err
		}
	}
	toPeers := &side{host: hubHost, far: &side{lan: "10.1.0.0/16"}}
	return hub, errors.Join(runAll(ctx, w, hubHost, "wg set wg0"+peers.String()), through(ctx, w, toPeers, "wg0"))
}

func upNebulaHub(ctx context.Context, w *netlab.World, p programs, busy int) (*netlab.Process, error) {
	var peers []nebulaHost
	for peer := range hubPeer(busy + 1) {
		peers = append(peers, nebulaHost{name: peer.host(), underlay: peer.underlay(), address: netip.MustParsePrefix(peer.address() + "/16")})
	}
	hub := nebulaHost{hubHost, hubUnderlay, netip.MustParsePrefix("10.1.255.1/16"), hubLAN}
	processes, err := upNebulaStar(ctx, w, p, hub, peers)
	if err != nil {
		return nil, err
	}
	for i, process := range processes[1:] {
		err = errors.Join(err, hubPeer(i).yield(process))
	}
	return processes[0], err
}
