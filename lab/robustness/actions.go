//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// publicRange contains the resolver.
const publicRange = "198.51.100.0/24"

// act carries out an operation, as an operator would.
func (r *run) act(ctx context.Context, step scenario.Step) error {
	s := step.Site
	hub, issuer, gateway := r.daemons[0], r.daemon(s.Issuer()), r.daemon(s.Gateways()[0])
	last := r.daemon(s.LastGateway())
	meshd := func(d *daemon, args ...string) error {
		_, err := r.insist(ctx, d, "", args...)
		return err
	}
	switch step.Op {
	case scenario.Setup:
		return r.setUp(ctx)
	case scenario.JoinSite:
		return r.joinSite(ctx, s)
	case scenario.JoinStandby:
		return r.join(ctx, last)
	case scenario.SetACL:
		return r.setACL(ctx, issuer)
	case scenario.SetACLAtSecond:
		return r.setACL(ctx, last)
	case scenario.ApplyDocument:
		return r.applyDocument(ctx, issuer)
	case scenario.ApplyUnconfirmed:
		return r.applyUnconfirmed(ctx, s)
	case scenario.RollBack:
		return r.rollBack(ctx, s)
	case scenario.ApplyFile, scenario.ApplyAndKill:
		return r.applyFile(ctx, s, step.Op == scenario.ApplyAndKill)
	case scenario.ApplyStaleFile:
		return r.applyStaleFile(ctx, s)
	case scenario.SetLocalRules, scenario.Accept, scenario.AcceptAll, scenario.Withdraw, scenario.Announce:
		return r.reconfigure(ctx, step)
	case scenario.AddIssuer:
		return r.addIssuer(ctx, last)
	case scenario.RemoveIssuer:
		return meshd(issuer, "remove", last.name, "--stolen", "--yes")
	case scenario.Retire:
		return r.lab.Stop(ctx, last.name)
	case scenario.Replace:
		return r.replace(ctx, last)
	case scenario.RemoveMember:
		return meshd(issuer, "remove", r.scenario.FirstMember(s).Name, "--stolen", "--yes")
	case scenario.JoinNextLaptop:
		return r.reinstall(ctx, r.daemon(r.scenario.FirstMember(s).Name))
	case scenario.NewPhoneKey:
		return r.newPhoneKey(ctx, gateway)
	case scenario.ConnectPhone:
		return errors.Join(r.newPhoneKey(ctx, gateway), r.eachAttached(ctx, gateway, scenario.Phone, r.connectPhone))
	case scenario.RevokeClient:
		if s.Has(scenario.AtStandby) {
			gateway = last
		}
		return r.eachAttached(ctx, gateway, scenario.Client, r.revokeClient)
	case scenario.GrantExit:
		return meshd(hub, "grants", "add", hub.name, "--exit", "--state", stateDir)
	case scenario.ReleaseExit:
		return meshd(hub, "grants", "release", hub.name, "--exit", "--yes")
	case scenario.ReleaseDomain:
		var err error
		for _, name := range s.Gateways() {
			err = errors.Join(err, meshd(issuer, "grants", "release", name, "--domain", s.Domain(), "--yes"))
		}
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
	case scenario.Restart:
		return r.restart(ctx, gateway, ":")
	case scenario.Backup:
		// The daemon replaces its files atomically, and cp may miss a temporary file.
		return meshlab.Await(ctx, func() error {
			return r.lab.Shell(ctx, gateway.name, fmt.Sprintf("rm -rf %s.backup; cp -a %[1]s %[1]s.backup", stateDir))
		})
	case scenario.Restore:
		err := r.restart(ctx, gateway, fmt.Sprintf("rm -r %s; mv %[1]s.backup %[1]s", stateDir))
		if err == nil && step.Event.Kind == scenario.LostPhone {
			err = gateway.phone.reconnect()
		}
		return err
	case scenario.Kill:
		return r.lab.Kill(gateway.name)
	case scenario.Stop:
		return r.lab.Stop(ctx, gateway.name)
	case scenario.Boot:
		return r.lab.Shell(ctx, gateway.name, fmt.Sprintf(boot, gateway.program, configFile, stateDir))
	case scenario.Flush:
		return r.onGateways(ctx, s, reloadRuleset)
	case scenario.PushRoutes:
		return r.onGateways(ctx, s, hubRoutes("add"))
	case scenario.ExpireRoutes:
		return r.onGateways(ctx, s, hubRoutes("delete"))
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
	case scenario.Divert: // the table leaves out the network of the gateway's containers, which is no part of the mesh
		return r.onGateways(ctx, s, fmt.Sprintf(`ip route add default via %v table 101; ip route add throw 172.17.0.0/24 table 101
			ip rule add pref 2001 fwmark 0x100/0x3f00 lookup 101
			nft 'table ip dual_wan { chain mark_lan { type filter hook prerouting priority mangle; iifname lan0 meta mark set meta mark | 0x100; }; }'`,
			underlay(provider, false)[0]))
	case scenario.Undivert:
		return r.onGateways(ctx, s, "ip rule del pref 2001; nft delete table ip dual_wan")
	case scenario.Upgrade:
		return r.upgrade(ctx, s)
	}
	return nil
}

// boot removes all that a stopped meshd has left in the kernel, and runs the command of the boot unit. Meanwhile a table
// drops all packets, as a host without a network does.
const boot = `nft 'table inet off { chain c { type filter hook postrouting priority 0; policy drop; }; }'
nft list tables | grep planetmesh | while read -r table; do nft delete $table; done
for family in -4 -6; do ip $family route flush table all proto 109; ip $family rule flush protocol 109; done
%s killswitch --config %s --state %s
nft delete table inet off`

// reloadRuleset loads a saved ruleset with the tables of meshd, and then one without them.
const reloadRuleset = `(echo flush ruleset; nft list ruleset) >saved.nft
nft -f saved.nft
sed '/^table inet planetmesh-/,/^}/d' saved.nft | nft -f -`

// hubRoutes returns the command that adds or deletes a route for a part of the hub's LAN, as the script of dhclient does.
func hubRoutes(verb string) string {
	part := subnets(scenario.Hub.LAN(scenario.LANHost), 25)[0]
	return fmt.Sprintf("ip route %s %v via %v", verb, part, underlay(provider, false)[0])
}

func (r *run) onGateways(ctx context.Context, s scenario.Site, script string) (err error) {
	for _, name := range s.Gateways() {
		err = errors.Join(err, r.lab.Shell(ctx, name, script))
	}
	return err
}

// upgrade restarts the gateways of a site with the program under test, the standby first.
func (r *run) upgrade(ctx context.Context, s scenario.Site) error {
	for _, name := range slices.Backward(s.Gateways()) {
		d := r.daemon(name)
		if err := errors.Join(r.useProgram(d, r.meshd), r.restart(ctx, d, ":")); err != nil {
			return err
		}
	}
	return nil
}

// reconfigure edits meshd.yaml of a site's daemons, and reloads those that run.
func (r *run) reconfigure(ctx context.Context, step scenario.Step) (err error) {
	for _, d := range r.daemons {
		switch {
		case d.site.N != step.Site.N:
			continue
		case step.Op == scenario.SetLocalRules && d.site.Hardened(d.name):
			d.localRules = step.Event.Rules
		case step.Op == scenario.Accept:
			d.accept = step.Event.Imports
		case step.Op == scenario.AcceptAll:
			d.accept = nil
		case step.Op.Is(scenario.Withdraw, scenario.Announce) && d.isGateway():
			d.withdrawn = step.Op == scenario.Withdraw
		default:
			continue
		}
		if r.model.Connected(d.name) {
			err = errors.Join(err, r.writeConfig(d))
			_, reloadErr := r.insist(ctx, d, "", "reload")
			err = errors.Join(err, reloadErr)
		}
	}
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

// followActive takes the place of VRRP until ctx ends: the LAN of a pair sends through the gateway that reports itself
// as active. While neither gateway announces the LAN, the preferred gateway has the virtual address.
func (r *run) followActive(ctx context.Context, s scenario.Site) {
	for sleep.For(ctx, 250*time.Millisecond) == nil {
		active, found := r.activeGateway(ctx, s)
		if next := r.nextHop[s.N]; found && int(next.Load()) != active && r.routeLAN(s, active) == nil {
			next.Store(int32(active))
		}
	}
}

// activeGateway returns the index of the gateway that has the virtual address of a pair.
func (r *run) activeGateway(ctx context.Context, s scenario.Site) (_ int, found bool) {
	withoutLAN := 0
	for i, name := range s.Gateways() {
		if r.lab.Process(name) == nil {
			continue
		}
		table, err := r.routes(ctx, r.daemon(name))
		switch route := table.find(meshLAN(s)[0].Addr()); {
		case err != nil: // a gateway that does not answer is not active
		case route == nil:
			withoutLAN++
		case route.Carrier == name:
			return i, true
		}
	}
	return 0, withoutLAN == len(s.Gateways())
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
