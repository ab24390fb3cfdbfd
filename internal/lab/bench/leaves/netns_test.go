//go:build crowd && linux

package leaves

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/lab/generated"
	"github.com/planetmesh/planetmesh/internal/lab/meshlab"
	"github.com/planetmesh/planetmesh/internal/lab/netlab"
)

var (
	meshd      = flag.String("meshd", "bin/meshd", "the program of TestRealLeaves")
	realLeaves = flag.Int("real", 500, "how many processes TestRealLeaves starts as leaves")
)

const (
	// leafHosts share the leaves. With a namespace for each leaf, the ARP entries would exceed the default of gc_thresh3, which is 1,024.
	leafHosts = 10
	// The first measuredHosts have the first of groups groups of leaves. Partners there are on different hosts.
	measuredHosts, groups = partners + 1, 5
	// dialPause spreads the dials. The probes of many new sessions at once would saturate two CPUs.
	dialPause = 100 * time.Millisecond
	// forwardedPorts is the first local port that a leaf forwards to a partner.
	forwardedPorts = 10000
)

// realLeaf is a meshd with device netstack. It exposes the echo server of its host.
type realLeaf struct {
	host    *netlab.Host
	process *netlab.Process
}

// TestRealLeaves repeats the workload of TestCostOfLeaves with a process for each member, in network namespaces and real time.
// Only the first group has that workload and is measured. The other leaves dial once, and have the lowest CPU priority,
// because a revocation wakes all leaves at once.
func TestRealLeaves(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(netlab.Elevate())
	ctx, n, group := t.Context(), *realLeaves, *realLeaves/groups
	if n%groups != 0 || group <= partners {
		t.Fatalf("-real %d: want a multiple of %d above %d", n, groups, partners*groups)
	}
	topology := netlab.Topology{Nets: []netlab.Net{{Name: "wan", Prefixes: []netip.Prefix{netip.MustParsePrefix("203.0.113.0/24")}}}}
	var sites []meshlab.Gateway
	for i := range gateways + leafHosts {
		name, addr := fmt.Sprint("host", i), netip.MustParsePrefix(fmt.Sprintf("203.0.113.%d/24", i+1))
		topology.Hosts = append(topology.Hosts, netlab.HostSpec{Name: name, NoIPv6: i >= gateways, Interfaces: []netlab.Iface{{Net: "wan", Name: "wan0", Addrs: []netip.Prefix{addr}}}})
		sites = append(sites, meshlab.Gateway{Host: name, Site: fmt.Sprint("site", i), Prefixes: []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.0.%d.1/32", i))}})
	}
	lab, err := meshlab.Start(ctx, topology, *meshd)
	must(err)
	defer func() { must(lab.Close()) }()
	must(lab.Up(ctx, "lab", sites[:gateways]))
	ticket, err := lab.Ticket(ctx, "host0", meshlab.Gateway{Site: "app"}, "--leaf", "--uses", "unlimited", "--pool", "10.200.0.0/16")
	must(err)
	var hosts []*netlab.Host
	for _, s := range sites[gateways:] {
		hosts = append(hosts, lab.World().Host(s.Host))
		l, err := lab.World().Host(s.Host).Listen(ctx, "tcp", "127.0.0.1:7")
		must(err)
		defer l.Close()
		go serveEcho(l)
	}

	began, leaves := time.Now(), make([]realLeaf, n)
	for i := range leaves { // one after the other, so that leaf i is app-(i+1)
		host := hosts[i%measuredHosts]
		if i >= group {
			host = hosts[measuredHosts+i%(leafHosts-measuredHosts)]
		}
		leaves[i], err = startRealLeaf(ctx, lab, host, ticket, i, group)
		if must(err); (i+1)%group == 0 {
			t.Logf("%d leaves after %v", i+1, time.Since(began).Round(time.Second))
		}
	}
	joining := time.Since(began)

	conns := make([]net.Conn, group*partners)
	defer func() {
		for _, c := range conns {
			if c != nil {
				_ = c.Close()
			}
		}
	}()
	var dials errgroup.Group
	dials.SetLimit(8)
	for i := n*partners - 1; i >= 0; i-- {
		if i >= len(conns) && i%partners != 0 {
			continue
		}
		dials.Go(func() error {
			c, err := leaves[i/partners].host.Dial(ctx, "tcp", fmt.Sprint("127.0.0.1:", forwardedPorts+i))
			if err != nil {
				return err
			}
			if err := echo(c, 30*time.Second); err != nil || i >= len(conns) {
				return errors.Join(err, c.Close())
			}
			conns[i] = c
			return nil
		})
		time.Sleep(dialPause)
	}
	must(dials.Wait())
	t.Logf("all dials after %v", time.Since(began).Round(time.Second))
	time.Sleep(min(*window, 30*time.Second))
	before, idle := sentBy(t, hosts[:measuredHosts]), min(*window, time.Minute)
	time.Sleep(idle)
	traffic := (sentBy(t, hosts[:measuredHosts]) - before) / idle.Seconds() / float64(group)
	var memory float64
	for _, l := range leaves[:group] {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", l.process.Pid()))
		must(err)
		kib, err := strconv.ParseFloat(string(regexp.MustCompile(`RssAnon:\s+(\d+)`).FindSubmatch(status)[1]), 64)
		must(err)
		memory += kib / float64(group)
	}
	if open := countEchoes(conns); open != len(conns) {
		t.Fatalf("%d of %d connections echo", open, len(conns))
	}

	began = time.Now()
	_, err = lab.Meshd(ctx, "host0", "remove", "app-2", "--yes")
	must(err)
	_ = conns[0].SetDeadline(began.Add(time.Minute))
	if _, err := io.ReadAll(conns[0]); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal("the connection to a revoked leaf stays open\n", meshlab.LogEnd("app-1", leaves[0].process), meshlab.LogEnd("app-2", leaves[1].process))
	}
	revocation := time.Since(began).Round(10 * time.Millisecond)

	table := "| leaves | all joined after | dials, all answered | leaf: anonymous RSS, KiB | idle B/s | revocation |\n|" + strings.Repeat("---:|", 6) + "\n" +
		fmt.Sprintf("| %d | %v | %d | %.0f | %.0f | %v |\n", n, joining.Round(time.Second), len(conns)+n-group, memory, traffic, revocation)
	if fmt.Print(table); *doc != "" {
		must(generated.Write(*doc, "make bench-leaves-real", table+"\n"+generated.Machine()+"."))
	}
}

// startRealLeaf returns when leaf i has joined, and its process has started. Its partners are in its group of n.
func startRealLeaf(ctx context.Context, lab *meshlab.Lab, host *netlab.Host, ticket string, i, n int) (realLeaf, error) {
	dir := fmt.Sprintf("%s/leaf%d", host.Dir(), i)
	config := fmt.Sprintf("device: netstack\nport: %d\nportMapping: off\nexpose: [{port: 7}]\nforward:\n", 20000+i)
	for p := range partners {
		config += fmt.Sprintf("  - {listen: %d, to: 'app-%d:7'}\n", forwardedPorts+i*partners+p, i/n*n+(i+1+p)%n+1)
	}
	if err := host.WriteFile(dir+".yaml", []byte(config), 0o600); err != nil {
		return realLeaf{}, err
	}
	join := host.Command(ctx, lab.Program(), "join", "-", "--state", dir, "--config", dir+".yaml")
	join.Stdin = strings.NewReader(ticket)
	if out, err := join.CombinedOutput(); err != nil {
		return realLeaf{}, fmt.Errorf("leaf %d: %w: %s", i, err, out)
	}
	process, err := host.Start(ctx, "env", "GOMAXPROCS=1", "nice", "-n", strconv.Itoa(19*min(i/n, 1)), lab.Program(), "run", "--state", dir, "--run", dir+".run", "--config", dir+".yaml")
	if err != nil {
		return realLeaf{}, err
	}
	return realLeaf{host, process}, meshlab.Await(ctx, func() error {
		_, err := host.Run(ctx, "test", "-S", dir+".run/meshd.sock")
		return err
	})
}

// sentBy returns the IP bytes that hosts have sent. The counters of an interface include the Ethernet header.
func sentBy(t *testing.T, hosts []*netlab.Host) (bytes float64) {
	for _, h := range hosts {
		out, err := h.Run(t.Context(), "awk", `/wan0:/ { printf "%.0f", $10 - 14 * $11 }`, "/proc/net/dev")
		n, notANumber := strconv.ParseFloat(out, 64)
		if err != nil || notANumber != nil {
			t.Fatal(err, notANumber)
		}
		bytes += n
	}
	return bytes
}
