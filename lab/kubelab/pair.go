//go:build linux

package kubelab

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// SecondProfile returns options that share as little as possible with the reference deployment.
func SecondProfile() Options {
	return Options{Containerd: ContainerdStock, Hosts: []string{"master01", "master02", "master03", "node01", "node02"}, Version: "1.37", Pair: true, Services: true, VM: true}
}

// PairGateways are the gateways of [Options.Pair], at 192.168.20.2 and .3. The second gateway is the preferred one, so
// that nothing works merely because it comes first. Their virtual address is 192.168.20.4.
var PairGateways = []string{"gw20a", "gw20b"}

var (
	pairLAN     = netip.PrefixFrom(lanAddr(20, 0), 24)
	pairAddress = lanAddr(20, 4)
)

// statefulFirewall is the default of most small routers: it drops a flow of which it sees only one direction.
const statefulFirewall = `table inet filter {
	chain forward {
		type filter hook forward priority 0; policy drop;
		ct state invalid drop
		ct state established,related accept
		iifname "eth1" accept
	}
}`

// keepalivedConfig is that of docs/keepalived.md.
const keepalivedConfig = `global_defs {
    enable_script_security
    script_user root
}
vrrp_script carries {
    script "/usr/local/bin/meshd health --prefix %v"
    interval 1
    timeout 1
    weight 50
}
vrrp_instance lan {
    interface eth0
    version 3
    virtual_router_id 10
    state BACKUP
    priority 100
    advert_int 0.2
    virtual_ipaddress {
        %v/24
    }
    track_script {
        carries
    }
}
`

// addPair changes a topology for [Options.Pair]. The hosts of site 20 have a route to site 10, as from DHCP (RFC 3442).
// The router knows neither the other site nor any pod range.
func addPair(t *netlab.Topology) {
	t.Hosts = slices.DeleteFunc(t.Hosts, func(h netlab.HostSpec) bool {
		return slices.ContainsFunc(h.Interfaces, func(i netlab.Iface) bool { return i.Net == "lan30" })
	})
	for i := range t.Hosts {
		if h := &t.Hosts[i]; h.Interfaces[0].Net == "lan20" {
			h.Routes = append(h.Routes, netlab.Route{Dst: netip.PrefixFrom(lanAddr(10, 0), 24), Via: pairAddress})
		}
	}
	router := t.Host("gw20")
	router.Forward, router.NAT, router.Firewall = true, []netlab.NAT{{Out: "eth0"}}, statefulFirewall
	for i, name := range PairGateways {
		t.Hosts = append(t.Hosts, lanHost(name, 20, byte(2+i)))
	}
}

// startMeshWithPair is [World.StartMesh] with [Options.Pair].
func (w *World) startMeshWithPair(ctx context.Context, mesh string) error {
	gateways := meshlab.ReferenceGateways(w.net.Topology())[:1]
	for i, name := range PairGateways {
		gateways = append(gateways, meshlab.Gateway{Host: name, Site: "20", Prefixes: []netip.Prefix{pairLAN}})
		h := w.Host(name)
		if err := errors.Join(
			h.WriteFile(ctx, MeshdConfig, fmt.Appendf(nil, "announce: [{prefix: %v, priority: %d}]\n", pairLAN, 20-10*i), 0o600),
			h.WriteFile(ctx, "/etc/keepalived/keepalived.conf", fmt.Appendf(nil, keepalivedConfig, pairLAN, pairAddress), 0o644),
		); err != nil {
			return err
		}
	}
	if err := w.startGateways(ctx, mesh, gateways); err != nil {
		return err
	}
	for _, name := range PairGateways {
		if err := w.Host(name).runKeepalived(ctx); err != nil {
			return err
		}
	}
	return w.awaitReach(ctx)
}

func (h *Host) runKeepalived(ctx context.Context) error {
	_, err := h.Start(context.WithoutCancel(ctx), "keepalived", "--dont-fork", "--log-console", "--no-syslog", "--vrrp")
	return err
}

// ActiveGateway returns the gateway of the pair that has power and the virtual address.
func (w *World) ActiveGateway(ctx context.Context) (*Host, error) {
	for _, name := range PairGateways {
		if h := w.Host(name); h.On() {
			out, err := h.Exec(ctx, "ip", "-brief", "address")
			if err != nil || strings.Contains(out, " "+pairAddress.String()+"/") {
				return h, err
			}
		}
	}
	return nil, fmt.Errorf("no gateway has the virtual address %v", pairAddress)
}

// RestartGateway boots a gateway of the pair after a loss of power, and starts its daemons.
func (w *World) RestartGateway(ctx context.Context, h *Host) error {
	// The network namespace has outlived the machine.
	if _, err := h.Net().Run(ctx, "ip", "address", "flush", "to", pairAddress.String()); err != nil {
		return err
	}
	if err := h.PowerOn(ctx); err != nil {
		return err
	}
	if err := h.runMeshd(ctx); err != nil {
		return err
	}
	return h.runKeepalived(ctx)
}
