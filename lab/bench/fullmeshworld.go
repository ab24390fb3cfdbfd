//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// fullMesh is a world in which each gateway exchanges datagrams with every other gateway. It uses the hosts and the
// addresses of the hub's peers, and each gateway is itself the end of its traffic. Gateway 0 is the seed or the lighthouse.
type fullMesh struct {
	bed     // its processes are the running gateways, by their numbers
	lab     *meshlab.Lab
	command []string // starts a gateway, on any host
	sockets []net.PacketConn
	readers sync.WaitGroup

	mu      sync.Mutex // guards the fields below
	round   byte       // the payload of the datagrams that count
	missing map[gatewayPair]bool
}

type gatewayPair struct{ from, to hubPeer }

const (
	fullMeshPort = 7000
	// A pair without an arrival gets another datagram after minResend, or later if that would exceed maxDatagramRate a second.
	minResend       = 250 * time.Millisecond
	maxDatagramRate = 1000
)

// openFullMesh prepares size gateways and one more, and starts gateway 0. The caller closes the mesh, also after an error.
func openFullMesh(ctx context.Context, variant string, size int, p programs) (m *fullMesh, err error) {
	m = new(fullMesh)
	if m.lab, err = meshlab.Start(ctx, hubTopology(size), p.meshd); err != nil {
		return m, err
	}
	m.world = m.lab.World()
	for g := range hubPeer(size + 1) {
		if err := runAll(ctx, m.world, g.host(), "ip address add "+g.address()+"/32 dev lo"); err != nil {
			return m, err
		}
		socket, err := m.world.Host(g.host()).ListenPacket(ctx, "udp4", fmt.Sprint(g.address(), ":", fullMeshPort))
		if err != nil {
			return m, err
		}
		m.sockets = append(m.sockets, socket)
		m.readers.Go(func() { m.receive(g, socket) }) // ends when the socket is closed
	}
	if variant == nebula {
		return m, m.prepareNebula(ctx, size, p)
	}
	return m, m.prepareMeshd(ctx, size)
}

func (m *fullMesh) close() error {
	for _, socket := range m.sockets {
		_ = socket.Close() // nothing is buffered
	}
	m.readers.Wait()
	return m.bed.close()
}

func siteOf(g hubPeer) meshlab.Gateway {
	return meshlab.Gateway{Host: g.host(), Site: g.host(), Prefixes: []netip.Prefix{netip.MustParsePrefix(g.address() + "/32")}}
}

func (m *fullMesh) prepareMeshd(ctx context.Context, size int) error {
	m.command = []string{m.lab.Program(), "run", "--state", m.lab.StateDir(near)}
	if _, err := m.lab.Init(ctx, "bench", siteOf(0)); err != nil {
		return err
	}
	if err := m.lab.Run(ctx, near); err != nil {
		return err
	}
	m.processes = []*netlab.Process{m.lab.Process(near)}
	for g := hubPeer(1); g < hubPeer(size); g++ {
		if err := m.enrol(ctx, g); err != nil {
			return err
		}
	}
	return nil
}

func (m *fullMesh) enrol(ctx context.Context, g hubPeer) error {
	ticket, err := m.lab.Ticket(ctx, near, siteOf(g))
	if err == nil {
		_, err = m.lab.Join(ctx, g.host(), ticket)
	}
	return err
}

// nebulaMeshConfig has the host map, the lighthouse settings and the routes of a gateway as its arguments.
const nebulaMeshConfig = `pki: {ca: ca.crt, cert: own.crt, key: own.key}
static_host_map: {%s}
lighthouse: {%s, local_allow_list: {10.0.0.0/8: false}}
listen: {host: 0.0.0.0, port: 4242}
punchy: {punch: true}
tun: {dev: nebula1, unsafe_routes: [%s]}
firewall:
  outbound: [{port: any, proto: any, host: any, local_cidr: 0.0.0.0/0}]
  inbound: [{port: any, proto: any, host: any, local_cidr: 0.0.0.0/0}]
`

func nebulaAddress(g hubPeer) string { return fmt.Sprint("100.64.0.", int(g)+1) }

func nebulaConfigOf(g hubPeer, size int) []byte {
	var routes []string
	for other := range hubPeer(size) {
		if other != g {
			routes = append(routes, fmt.Sprintf("{route: %s/32, via: %s}", other.address(), nebulaAddress(other)))
		}
	}
	hostMap, lighthouse := "", "am_lighthouse: true"
	if g != 0 {
		hostMap = fmt.Sprintf(`%q: ["%s:4242"]`, nebulaAddress(0), hubPeer(0).underlay())
		lighthouse = fmt.Sprintf("hosts: [%q]", nebulaAddress(0))
	}
	return fmt.Appendf(nil, nebulaMeshConfig, hostMap, lighthouse, strings.Join(routes, ", "))
}

func (m *fullMesh) prepareNebula(ctx context.Context, size int, p programs) error {
	m.command = []string{p.nebula, "-config", "config.yml"}
	authority := m.world.Host(wan)
	if _, err := authority.Run(ctx, p.nebulaCert, "ca", "-name", "bench"); err != nil {
		return err
	}
	for g := range hubPeer(size) {
		host := m.world.Host(g.host())
		_, err := authority.Run(ctx, p.nebulaCert, "sign", "-name", g.host(),
			"-networks", nebulaAddress(g)+"/24", "-unsafe-networks", g.address()+"/32")
		if err != nil {
			return err
		}
		for from, to := range map[string]string{"ca.crt": "ca.crt", g.host() + ".crt": "own.crt", g.host() + ".key": "own.key"} {
			text, err := authority.ReadFile(from)
			if err := errors.Join(err, host.WriteFile(to, text, 0o600)); err != nil {
				return err
			}
		}
		if err := host.WriteFile("config.yml", nebulaConfigOf(g, size), 0o600); err != nil {
			return err
		}
	}
	if err := m.startUpTo(ctx, 1); err != nil {
		return err
	}
	return await(ctx, m.world, near, m.processes[0], "ip link show nebula1")
}

// startUpTo starts gateways until size gateways run. The seed keeps the higher priority, like a larger machine.
func (m *fullMesh) startUpTo(ctx context.Context, size int) error {
	for g := hubPeer(len(m.processes)); g < hubPeer(size); g++ {
		process, err := m.world.Host(g.host()).Start(context.WithoutCancel(ctx), m.command[0], m.command[1:]...)
		if err != nil {
			return err
		}
		m.processes = append(m.processes, process)
		if err := g.yield(process); err != nil {
			return err
		}
	}
	return nil
}

func (m *fullMesh) receive(g hubPeer, socket net.PacketConn) {
	for b := make([]byte, 2); ; {
		if _, _, err := socket.ReadFrom(b); err != nil {
			return
		}
		m.mu.Lock()
		if b[0] == m.round {
			delete(m.missing, gatewayPair{hubPeer(b[1]), g})
		}
		m.mu.Unlock()
	}
}

// carry sends datagrams between the running gateways, in both directions of each pair that has a gateway from first on.
// It returns when a datagram of each pair has arrived, or after limit with the number of the pairs that remain.
func (m *fullMesh) carry(ctx context.Context, first hubPeer, limit time.Duration) (left int, _ error) {
	var pairs []gatewayPair
	size := hubPeer(len(m.processes))
	for step := hubPeer(1); step < size; step++ { // Successive datagrams come from different gateways.
		for from := range size {
			if to := (from + step) % size; max(from, to) >= first {
				pairs = append(pairs, gatewayPair{from, to})
			}
		}
	}
	m.mu.Lock()
	m.round++
	round := m.round
	m.missing = make(map[gatewayPair]bool, len(pairs))
	for _, pair := range pairs {
		m.missing[pair] = true
	}
	m.mu.Unlock()
	for end := time.Now().Add(limit); ; {
		began := time.Now()
		sent := 0
		for _, pair := range pairs {
			if !m.isMissing(pair) {
				continue
			}
			to := netip.AddrPortFrom(netip.MustParseAddr(pair.to.address()), fullMeshPort)
			_, _ = m.sockets[pair.from].WriteTo([]byte{round, byte(pair.from)}, net.UDPAddrFromAddrPort(to)) // fails without a route
			sent++
			if err := sleep.For(ctx, time.Duration(sent)*time.Second/maxDatagramRate-time.Since(began)); err != nil {
				return sent, err
			}
		}
		if sent == 0 || began.After(end) {
			return sent, nil
		}
		if err := sleep.For(ctx, minResend-time.Since(began)); err != nil {
			return sent, err
		}
	}
}

func (m *fullMesh) isMissing(pair gatewayPair) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.missing[pair]
}
