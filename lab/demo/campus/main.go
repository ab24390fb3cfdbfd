// Campus joins two sites with the same LAN and one with two gateways behind FRR. Hosts reach each other by name with
// dig and curl, and the active gateway is killed under an ACL while they download.
//
// It needs root, and runs in the root of the repository: the routing daemons get the recipes of docs/routing.md.
// Nothing of the machine's own network is touched. This is make demo-campus.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// host is a machine in the LAN of a site.
type host struct {
	name, site string
	address    string   // in the mesh
	resolvers  []string // the gateways of its site
}

func (h host) fqdn() string { return h.name + "." + h.site + ".acme.internal" }

var (
	nas   = host{"nas", "zurich", "10.200.6.5", []string{"192.168.1.1"}}
	desk  = host{"desk", "lima", "10.200.7.5", []string{"192.168.1.1"}}
	pc    = host{"pc", "campus", "10.30.1.5", []string{"10.30.0.2", "10.30.0.3"}}
	hosts = []host{nas, desk, pc}
)

const acl = `allow from any to any tcp 80
allow from site:zurich to site:campus udp   # the datagrams that measure the failover
deny from any to any
`

// maxFailover is the budget for the failover.
const maxFailover = 3 * time.Second

// demo has the measurements.
type demo struct {
	*meshlab.Campus
	out          io.Writer
	pairs, names score
	failover     time.Duration
	lost         int
}

type score struct{ right, all int }

func (s score) String() string { return fmt.Sprintf("%d/%d", s.right, s.all) }

func main() { meshlab.Main("demo-campus", run) }

func run(ctx context.Context, meshd string, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	fmt.Fprint(out, "zurich and lima have the same LAN. At campus, both gateways and the router run FRR with OSPF and BFD.\n\n", meshlab.CampusDrawing)
	c, err := meshlab.StartCampus(ctx, meshd, "docs/routing.md")
	if err != nil {
		return err
	}
	d := &demo{Campus: c, out: out}
	leftovers, err := c.Tidily(ctx, func() error {
		for _, h := range hosts {
			server, err := serve(ctx, c.World().Host(h.name))
			if err != nil {
				return err
			}
			defer func() { _ = server.Close() }() // a socket that stays is a leftover
		}
		return harness.Steps(ctx, d.connect, d.setACL, d.killActive, d.restore, c.StopRouting)
	})
	if err != nil {
		return err
	}
	result := fmt.Sprintf("demo-campus: pairs %v, names %v, failover %.1f s, connections lost %d,", d.pairs, d.names, d.failover.Seconds(), d.lost)
	if d.pairs.right < d.pairs.all || d.names.right < d.names.all || d.lost > 0 {
		err = errors.New("want all pairs and names, and no connection lost")
	}
	return errors.Join(err, harness.Budget(out, "failover", d.failover, maxFailover), harness.Conclude(out, result, leftovers))
}

func (d *demo) connect(ctx context.Context) error {
	for _, h := range hosts {
		resolvConf := "options timeout:1\nnameserver " + strings.Join(h.resolvers, "\nnameserver ") + "\n"
		if err := d.SetResolvConf(ctx, h.name, resolvConf); err != nil {
			return err
		}
	}
	if err := d.Connect(ctx, "frr", "ospf"); err != nil {
		return err
	}
	if err := d.awaitActive(ctx, 0); err != nil {
		return err
	}
	if err := meshlab.Await(ctx, func() error { return d.survey(ctx, io.Discard) }); err != nil {
		return err
	}
	if err := d.Show(ctx, d.out, "gw-zurich", "routes"); err != nil {
		return err
	}
	meshlab.Section(d.out, "Every host resolves and fetches every other one")
	return d.survey(ctx, d.out)
}

// awaitActive waits until the router and the other sites use one gateway of campus, and shows the router's routes.
func (d *demo) awaitActive(ctx context.Context, n int) error {
	g := meshlab.CampusGateways[n]
	err := errors.Join(d.AwaitNextHop(ctx, "10.200.6.0/24", g.IPv4), d.AwaitNextHop(ctx, "10.200.7.0/24", g.IPv4), meshlab.Await(ctx, func() error {
		_, err := d.Meshd(ctx, g.Host, "health", "--prefix", "10.30.1.0/24")
		return err
	}))
	if err != nil {
		return err
	}
	meshlab.Section(d.out, "%s is active. router$ ip route show proto ospf", g.Host)
	routes, err := d.World().Host("router").Run(ctx, "ip", "route", "show", "proto", "ospf")
	fmt.Fprint(d.out, routes)
	return err
}

// survey has every host resolve every other one in both directions with dig, and fetch its page with curl.
func (d *demo) survey(ctx context.Context, out io.Writer) error {
	var errs []error
	d.pairs, d.names = score{}, score{}
	try := func(s *score, from host, want string, command ...string) {
		got, err := d.World().Host(from.name).Run(ctx, command[0], command[1:]...)
		got = strings.TrimSpace(got)
		got = got[strings.LastIndexByte(got, '\n')+1:] // dig first names a resolver that has not answered
		fmt.Fprintf(out, "%-5s %-5s %-28s %s\n", from.name+"$", command[0], command[len(command)-1], got)
		if s.all++; err == nil && got == want {
			s.right++
		} else {
			errs = append(errs, errors.Join(fmt.Errorf("%s: %v: got %q, want %q", from.name, command, got, want), err))
		}
	}
	for _, from := range hosts {
		for _, to := range hosts {
			if from.name != to.name {
				try(&d.names, from, to.address, "dig", "-r", "+short", "+time=1", to.fqdn())
				try(&d.names, from, to.fqdn()+".", "dig", "-r", "+short", "+time=1", "-x", to.address)
				try(&d.pairs, from, greeting(to.name, from.address), curl("--max-time", "10", to.fqdn())...)
			}
		}
	}
	return errors.Join(errs...)
}

func (d *demo) setACL(ctx context.Context) error {
	if err := errors.Join(d.denied(ctx, false), d.World().Host("gw-zurich").WriteFile("acl", []byte(acl), 0o644)); err != nil {
		return err
	}
	if err := d.Show(ctx, d.out, "gw-zurich", "policy", "set", "--yes", "acl"); err != nil {
		return err
	}
	for _, gateway := range []string{"gw-zurich", "gw-lima", "gw-a", "gw-b"} {
		if err := meshlab.Await(ctx, func() error { return d.Shell(ctx, gateway, "nft list chain inet planetmesh-pm0 judged") }); err != nil {
			return err
		}
	}
	return d.denied(ctx, true)
}

// denied checks whether nas is kept from the port of pc that the ACL does not allow.
func (d *demo) denied(ctx context.Context, want bool) error {
	command := curl("--max-time", "2", pc.fqdn()+deniedPort)
	_, err := d.World().Host(nas.name).Run(ctx, command[0], command[1:]...)
	if (err != nil) != want {
		return errors.Join(fmt.Errorf("%s%s: denied is %v, want %v", pc.fqdn(), deniedPort, !want, want), err)
	}
	if want {
		fmt.Fprintf(d.out, "nas$  curl  %s%s  is denied\n", pc.fqdn(), deniedPort)
	}
	return nil
}

// killActive measures the failover as the longest time in which no datagram made the round between nas and pc.
func (d *demo) killActive(ctx context.Context) error {
	meshlab.Section(d.out, "During four downloads, gw-a loses both links and meshd is killed")
	var downloads []*download
	for _, pair := range [][2]host{{pc, nas}, {pc, desk}, {nas, pc}, {desk, pc}} {
		l, err := startDownload(ctx, d.World(), pair[0], pair[1])
		if err != nil {
			return err
		}
		downloads = append(downloads, l)
	}
	pulse, err := d.World().StartPulse(ctx, nas.name, pc.name, 20*time.Millisecond)
	if err != nil {
		return err
	}
	err = errors.Join(pulse.Await(ctx), d.SetCables(ctx, "gw-a", netlab.Cut), d.Kill("gw-a"))
	for _, l := range downloads {
		if l.ended() {
			err = errors.Join(err, fmt.Errorf("the download of %s has ended before the kill", l.name))
		}
	}
	err = errors.Join(err, pulse.Await(ctx))
	for _, l := range downloads {
		if broken := l.wait(); broken != nil {
			d.lost++
			fmt.Fprintf(d.out, "%s: lost: %v\n", l.name, broken)
		} else {
			fmt.Fprintf(d.out, "%s: %d bytes, all right; longest pause %.1f s\n", l.name, l.received, l.pause.Seconds())
		}
	}
	d.failover = pulse.Stop().Gap
	if err != nil {
		return err
	}
	if err := errors.Join(d.awaitActive(ctx, 1), d.denied(ctx, true)); err != nil {
		return err
	}
	meshlab.Section(d.out, "Without gw-a, every host resolves and fetches every other one")
	if err := d.survey(ctx, d.out); err != nil {
		fmt.Fprintln(d.out, err) // the last line counts it
	}
	return nil
}

// restore starts the killed gateway, which removes what the kill has left.
func (d *demo) restore(ctx context.Context) error {
	return errors.Join(d.SetCables(ctx, "gw-a", netlab.Link{}), d.RunGateway(ctx, "gw-a"))
}
