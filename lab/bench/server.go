//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// The section server compares meshd with the distribution's OpenVPN as a server for the same real clients.
//
//	c0 … c19 ─ 203.0.113.0/24 ─ hub ─ 192.168.10.0/24 ─ nas
const (
	busyClients = 20
	allClients  = 200
)

// serverRows are the figures of a serverSample, in order.
var serverRows = []string{
	"CPU s/GB, 1 client sends", "CPU s/GB, 1 client receives", "CPU s/GB, 20 clients send", "CPU s/GB, 20 clients receive",
	"Gbit/s, mean of those four", "KiB for each further client", "s from a restart until 200 clients are back",
}

type serverSample []float64

func measureServers(ctx context.Context, o options, p programs, out io.Writer) (string, error) {
	results := make(map[string][]serverSample)
	for round := range o.rounds {
		for _, name := range rotated([]string{openvpn, meshd}, round) {
			s, err := measureServer(ctx, name, p, o.duration)
			if err != nil {
				return "", fmt.Errorf("round %d, %s: %w", round+1, name, err)
			}
			results[name] = append(results[name], s)
			fmt.Fprintf(out, "round %d/%d  %-8s %.2f\n", round+1, o.rounds, name, s)
		}
	}
	var b strings.Builder
	b.WriteString("\n| server | OpenVPN | meshd | ratio |\n|---|---:|---:|---:|\n")
	for i, row := range serverRows {
		figure := func(s serverSample) float64 { return s[i] }
		theirs := spreadOf(values(results[openvpn], figure))
		ours := spreadOf(values(results[meshd], figure))
		fmt.Fprintf(&b, "| %s | %s | %s | %.2f |\n", row, theirs.digits(2), ours.digits(2), ours.median/theirs.median)
	}
	return b.String(), nil
}

// serverBed has the server as its only process.
type serverBed struct {
	bed
	command    []string // of the server
	ready      string   // what the server logs when it listens
	clientArgs string
	clients    []*netlab.Process
}

func clientHost(i int) string { return fmt.Sprint("c", i%busyClients) }

func serverTopology() netlab.Topology {
	on := func(net, prefix string) netlab.Iface {
		return netlab.Iface{Net: net, Name: net + "0", Addrs: []netip.Prefix{netip.MustParsePrefix(prefix)}}
	}
	hub := netlab.HostSpec{Name: "hub", Forward: true, Interfaces: []netlab.Iface{on("wan", "203.0.113.1/24"), on("lan", "192.168.10.1/24")}}
	nas := netlab.HostSpec{Name: "nas", Interfaces: []netlab.Iface{on("lan", "192.168.10.5/24")}, Gateways: []netip.Addr{netip.MustParseAddr("192.168.10.1")}}
	t := netlab.Topology{Hosts: []netlab.HostSpec{hub, nas}}
	for _, i := range hub.Interfaces {
		t.Nets = append(t.Nets, netlab.Net{Name: i.Net, Prefixes: []netip.Prefix{i.Addrs[0].Masked()}})
	}
	for i := range busyClients {
		t.Hosts = append(t.Hosts, netlab.HostSpec{Name: clientHost(i), Interfaces: []netlab.Iface{on("wan", fmt.Sprintf("203.0.113.%d/24", 10+i))}})
	}
	return t
}

func measureServer(ctx context.Context, name string, p programs, duration time.Duration) (s serverSample, err error) {
	world, err := netlab.Start(ctx, serverTopology())
	if err != nil {
		return nil, err
	}
	b := &serverBed{bed: bed{world: world}}
	defer func() { err = errors.Join(err, b.close()) }()
	if err := b.install(ctx, name, p); err != nil {
		return nil, err
	}
	if err := b.connect(ctx, busyClients, ""); err != nil {
		return nil, err
	}
	var rate float64
	for _, clients := range []int{1, busyClients} {
		for _, reverse := range []bool{false, true} {
			cpu, gigabytes, err := b.transfer(ctx, clients, reverse, duration)
			if err != nil {
				return nil, err
			}
			s = append(s, cpu.Seconds()/gigabytes)
			rate += 8 * gigabytes / duration.Seconds() / 4
		}
	}
	var few, many sample
	if err := errors.Join(b.resident(&few), b.connect(ctx, allClients, " --ifconfig-noexec --route-noexec"), b.resident(&many)); err != nil {
		return nil, err
	}
	stopped := time.Now()
	err = errors.Join(b.processes[0].Stop(ctx), b.start(ctx), b.awaitClients(ctx, 2))
	return append(s, rate, float64(many.memory-few.memory)/1024/(allClients-busyClients), time.Since(stopped).Seconds()), err
}

// install starts the server. All hosts have the same certificate.
func (b *serverBed) install(ctx context.Context, name string, p programs) error {
	cert, key, fingerprint, err := newCertificate("bench")
	for _, spec := range b.world.Topology().Hosts {
		h := b.world.Host(spec.Name)
		err = errors.Join(err, h.WriteFile(certFileName, cert, 0o600), h.WriteFile(certKeyFileName, key, 0o600))
	}
	both := fmt.Sprintf(" --dev tun --disable-dco --cert %s --key %s --peer-fingerprint %v", certFileName, certKeyFileName, fingerprint)
	b.clientArgs = "--client --nobind --persist-tun --remote 203.0.113.1" + both
	b.command = strings.Fields("openvpn --server 10.8.0.0 255.255.255.0 --topology subnet --duplicate-cn --dh none --keepalive 10 60 --explicit-exit-notify 1" + both)
	b.command = append(b.command, "--push", "route 192.168.10.0 255.255.255.0")
	b.ready = clientReady
	if name == meshd {
		config := fmt.Appendf(nil, `openvpn: [{name: vpn, mode: server, listen: ":1194", tls: {cert: %s, key: %s, peerFingerprints: ["%v"]}, server: {subnet: 10.8.0.0/24, duplicateCN: true}}]`,
			certFileName, certKeyFileName, fingerprint)
		hub := b.world.Host("hub")
		_, initErr := hub.Run(ctx, p.meshd, strings.Fields("init --state state --mesh bench --site hq --prefix 192.168.10.0/24 --prefix 10.8.0.0/24")...)
		err = errors.Join(err, initErr, hub.WriteFile("meshd.yaml", config, 0o600))
		b.command = []string{p.meshd, "run", "--state", "state", "--run", "run", "--config", "meshd.yaml"}
		b.ready = "gateway started"
	}
	if err != nil {
		return err
	}
	return b.start(ctx)
}

func (b *serverBed) start(ctx context.Context) error {
	server, err := b.world.Host("hub").Start(ctx, b.command[0], b.command[1:]...)
	if err != nil {
		return err
	}
	b.processes = []*netlab.Process{server}
	return server.WaitLog(ctx, b.ready)
}

// connect starts clients until there are total clients.
func (b *serverBed) connect(ctx context.Context, total int, args string) error {
	for len(b.clients) < total {
		client, err := b.world.Host(clientHost(len(b.clients))).Start(ctx, "openvpn", strings.Fields(b.clientArgs+args)...)
		if err != nil {
			return err
		}
		b.clients = append(b.clients, client)
	}
	return b.awaitClients(ctx, 1)
}

const clientReady = "Initialization Sequence Completed"

// awaitClients waits until each client has connected so many times.
func (b *serverBed) awaitClients(ctx context.Context, times int) error {
	ctx, cancel := context.WithTimeout(ctx, testwait.Deadline)
	defer cancel()
	for _, client := range b.clients {
		for strings.Count(client.Log(), clientReady) < times {
			if err := sleep.For(ctx, 20*time.Millisecond); err != nil {
				return fmt.Errorf("a client has not connected: %w\n%s", err, client.Log())
			}
		}
	}
	return nil
}

// transfer runs one TCP flow for each client, and returns the CPU time of the server.
func (b *serverBed) transfer(ctx context.Context, clients int, reverse bool, duration time.Duration) (cpu time.Duration, gigabytes float64, _ error) {
	before, errBefore := b.cpu()
	var g errgroup.Group
	var bytes atomic.Int64
	for i := range clients {
		g.Go(func() error {
			_, err := b.world.Throughput(ctx, netlab.ThroughputOptions{From: clientHost(i), To: "nas", Reverse: reverse, Duration: duration, Received: &bytes})
			return err
		})
	}
	err := g.Wait()
	after, errAfter := b.cpu()
	if err := errors.Join(errBefore, err, errAfter); err != nil {
		return 0, 0, err
	}
	return after[0] - before[0], float64(bytes.Load()) / 1e9, nil
}
