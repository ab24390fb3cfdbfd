//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/planetmesh/planetmesh/internal/lab/meshlab"
	"github.com/planetmesh/planetmesh/internal/lab/netlab"
	"github.com/planetmesh/planetmesh/internal/lab/robustness/model"
	"github.com/planetmesh/planetmesh/internal/lab/robustness/scenario"
	"github.com/planetmesh/planetmesh/internal/sleep"
)

// publicRange contains the resolver.
const publicRange = "198.51.100.0/24"

// act carries out an operation, as an operator would.
func (r *run) act(ctx context.Context, step scenario.Step) error {
	s := step.Site
	hub, issuer, gateway := r.daemons[0], r.daemon(s.Issuer()), r.daemon(s.Gateways()[0])
	meshd := func(d *daemon, args ...string) error {
		_, err := r.insist(ctx, d, "", args...)
		return err
	}
	switch step.Op {
	case scenario.Setup:
		return r.setUp(ctx)
	case scenario.SetACL:
		_, err := r.insist(ctx, issuer, strings.Join(r.model.Signed(s.Org()), "\n")+"\n", "policy", "set", "-", "--yes")
		return err
	case scenario.Grant:
		prefix := subnets(s.Addrs(scenario.ManagementSubnet, 0), 24)[0]
		// A grant to the site would also go to a rootless member of the site, which has no such network.
		return errors.Join(meshd(issuer, "grants", "add", gateway.name, prefix.String(), "--state", stateDir), r.awaitGrant(ctx, gateway, prefix))
	case scenario.GrantPublic:
		return meshd(hub, "grants", "add", hub.name, publicRange, "--state", stateDir)
	case scenario.ReleasePublic:
		return meshd(hub, "grants", "release", hub.name, publicRange, "--yes")
	case scenario.Revoke:
		if s.Has(scenario.OwnOrg) {
			return meshd(hub, "remove", "--org", s.Org(), "--yes")
		}
		return meshd(hub, "remove", s.Name(), "--yes")
	case scenario.Withdraw, scenario.Announce:
		var err error
		for _, name := range s.Gateways() {
			d, announce := r.daemon(name), "announce: []"
			if step.Op == scenario.Announce {
				announce = d.announce
			}
			err = errors.Join(err, r.writeConfig(d, announce), meshd(d, "reload"))
		}
		return err
	case scenario.Restart:
		return r.restart(ctx, gateway, ":")
	case scenario.Backup:
		// The daemon replaces its files atomically, and cp may miss a temporary file.
		return meshlab.Await(ctx, func() error {
			return r.lab.Shell(ctx, gateway.name, fmt.Sprintf("rm -rf %s.backup; cp -a %[1]s %[1]s.backup", stateDir))
		})
	case scenario.Restore:
		return r.restart(ctx, gateway, fmt.Sprintf("rm -r %s; mv %[1]s.backup %[1]s", stateDir))
	case scenario.Kill:
		return r.lab.Kill(gateway.name)
	case scenario.Start:
		return r.start(ctx, gateway)
	case scenario.Drain:
		return meshd(gateway, "drain", "--wait", "0")
	case scenario.Undrain:
		return meshd(gateway, "drain", "--undo")
	case scenario.Cut:
		return r.setUplinks(ctx, s, netlab.Cut)
	case scenario.Heal:
		return r.setUplinks(ctx, s, netlab.Link{})
	}
	return nil
}

func (r *run) setUp(ctx context.Context) error {
	var err error
	each := func(kind scenario.Value, start func(context.Context, scenario.Endpoint) error) {
		for _, e := range r.scenario.Endpoints() {
			if err == nil && e.Is(kind) {
				err = start(ctx, e)
			}
		}
	}
	if each(scenario.Router, r.startRouter); err == nil {
		err = r.startMesh(ctx)
	}
	if err == nil {
		err = r.grantDomains(ctx)
	}
	each(scenario.Phone, r.startPhone)
	each(scenario.Internet, func(ctx context.Context, e scenario.Endpoint) error {
		_, err := r.insist(ctx, r.daemon(e.Daemon), "", "grants", "add", e.Daemon, "--exit", "--state", stateDir)
		return err
	})
	return err
}

// restart stops a daemon with the signal for a restart, runs a script, and starts the daemon again.
func (r *run) restart(ctx context.Context, d *daemon, script string) error {
	process := r.lab.Process(d.name)
	if err := process.Signal(syscall.SIGUSR2); err != nil {
		return err
	}
	select {
	case <-process.Done():
	case <-ctx.Done():
		return fmt.Errorf("%s does not stop", d.name)
	}
	return errors.Join(r.lab.Shell(ctx, d.name, script), r.start(ctx, d))
}

func (r *run) setUplinks(ctx context.Context, s scenario.Site, link netlab.Link) (err error) {
	hosts := s.Gateways()
	if s.Has(scenario.Beside) {
		hosts = []string{s.Label("router")}
	}
	for _, name := range hosts {
		err = errors.Join(err, r.lab.World().Host(name).SetLink(ctx, uplink, link, link))
	}
	return err
}

// awaitGrant waits until a gateway has the certificate with a prefix.
func (r *run) awaitGrant(ctx context.Context, d *daemon, prefix netip.Prefix) error {
	return meshlab.Await(ctx, func() error {
		var status struct {
			Self struct{ Granted []netip.Prefix }
		}
		err := r.query(ctx, d, "status", "", &status)
		if err == nil && !slices.Contains(status.Self.Granted, prefix) {
			err = fmt.Errorf("%s has not received the grant of %v", d.name, prefix)
		}
		return err
	})
}

// awaitStateSync waits until the standby has the conntrack entries of the connections that its LAN has opened. The gateways
// copy them every second, and a younger connection need not survive a crash. Missing entries show in the flows.
func (r *run) awaitStateSync(ctx context.Context, s scenario.Site) {
	ctx, cancel := context.WithTimeout(ctx, r.patience/4)
	defer cancel()
	meshlab.Await(ctx, func() error { //nolint:errcheck // see above
		return r.traffic.hosts[s.Gateways()[1]].do(func() error {
			entries, err := netlink.ConntrackTableList(netlink.ConntrackTable, netlink.FAMILY_ALL)
			for _, p := range r.traffic.active() {
				if !p.Established || p.want.Verdict != model.Must || p.From.Name != s.Label("host") || p.To.Site.N == s.N || p.To.Is(scenario.Resolver) {
					continue
				}
				port := netip.MustParseAddrPort(p.conn.LocalAddr().String()).Port()
				if !slices.ContainsFunc(entries, func(e *netlink.ConntrackFlow) bool { return e.Forward.SrcPort == port }) {
					return errors.Join(err, errors.New("an entry is missing"))
				}
			}
			return nil
		})
	})
}

// awaitSymmetricRoutes waits until both directions of a new flow pass the same gateway of a pair, as docs/policy.md requires
// for deny rules. After a fault, other sites may route to the standby for some seconds. Wrong routes show in the flows.
func (r *run) awaitSymmetricRoutes(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, r.patience/4)
	defer cancel()
	meshlab.Await(ctx, func() error { //nolint:errcheck // see above
		for _, s := range r.scenario.Sites {
			if _, connected := r.model.Reports(r.model.Active(s)); !s.Has(scenario.Pair) || !connected {
				continue
			}
			for _, d := range r.daemons {
				if _, connected := r.model.Reports(d.name); !connected || slices.Contains(s.Gateways(), d.name) {
					continue
				}
				table, _ := r.routes(ctx, d) // a daemon that does not answer has no route
				if route := table.find(meshLAN(s)[0].Addr()); route != nil && route.Carrier != r.model.Active(s) {
					return errors.New("a route leads to the standby")
				}
			}
		}
		return nil
	})
}

// followActive takes the place of VRRP until ctx ends: the LAN of a pair sends through the gateway that reports itself
// as active.
func (r *run) followActive(ctx context.Context, s scenario.Site) {
	for sleep.For(ctx, 250*time.Millisecond) == nil {
		for i, name := range s.Gateways() {
			if r.lab.Process(name) == nil {
				continue
			}
			table, _ := r.routes(ctx, r.daemon(name)) // a gateway that does not answer is not active
			if route := table.find(meshLAN(s)[0].Addr()); route == nil || route.Carrier != name {
				continue
			}
			if next := r.nextHop[s.N]; int(next.Load()) != i && r.routeLAN(s, i) == nil {
				next.Store(int32(i))
			}
			break
		}
	}
}

// routeLAN routes the mesh's ranges through the i-th gateway, on the site's router or else on its host.
func (r *run) routeLAN(s scenario.Site, i int) (err error) {
	name := s.Label("host")
	if s.Has(scenario.Beside) {
		name = s.Label("router")
	}
	return r.traffic.hosts[name].do(func() error {
		for family, next := range valid(s.LAN(scenario.GatewayHost + i)) {
			for _, to := range tunnelled(s, family) {
				dst := &net.IPNet{IP: to.Addr().AsSlice(), Mask: net.CIDRMask(to.Bits(), to.Addr().BitLen())}
				err = errors.Join(err, netlink.RouteReplace(&netlink.Route{Dst: dst, Gw: next.AsSlice()}))
			}
		}
		return err
	})
}

// dnsServer returns the address at which an endpoint asks its gateway for names.
func (r *run) dnsServer(e scenario.Endpoint) netip.Addr {
	i := slices.Index(e.Site.Gateways(), e.Daemon)
	switch {
	case e.Attached():
		return e.Site.Addrs(scenario.LANSubnet, scenario.GatewayHost+i)[0]
	case i < 0:
		i = int(r.nextHop[e.Site.N].Load())
	}
	return e.Site.LAN(scenario.GatewayHost + i)[0]
}
