package main

import (
	"context"
	"errors"
)

const (
	wanNetwork = `[Match]
Name=wan0
[Network]
Address=203.0.113.34/28
Address=2001:db8:c::2/64
Gateway=203.0.113.33
Gateway=2001:db8:c::1
`
	lanNetwork = `[Match]
Name=lan0
[Network]
Address=10.0.3.1/24
Address=2001:db8:3::1/64
`
	linksConfigured = `test "$(networkctl list wan0 lan0 | grep -c 'routable *configured')" = 2`
)

// startNetworkd has systemd-networkd manage both links of gw-lagos. With its default settings, systemd-networkd
// deletes the routing rules of other programs whenever it configures a link.
func (o *office) startNetworkd(ctx context.Context) error {
	host := o.World().Host(lagos)
	err := errors.Join(
		host.WriteFile("network/10-wan.network", []byte(wanNetwork), 0o644),
		host.WriteFile("network/10-lan.network", []byte(lanNetwork), 0o644),
		// With a read-only /sys, systemd-networkd does not wait for udev.
		o.Shell(ctx, lagos, "mount --bind network /etc/systemd/network; mount -o remount,bind,ro /sys; mkdir /run/dbus /run/systemd"))
	if err != nil {
		return err
	}
	if err := o.startDaemon(ctx, lagos, "dbus-daemon --system --nofork --nopidfile --nosyslog", "test -S /run/dbus/system_bus_socket"); err != nil {
		return err
	}
	return o.startDaemon(ctx, lagos, "env SYSTEMD_LOG_TARGET=console /lib/systemd/systemd-networkd", linksConfigured)
}

// firewalldFiles make a NAT router. The zone trusted, the policy planetmesh and port 17946 are the fixes that meshd suggests.
var firewalldFiles = map[string]string{
	"firewalld.conf":          "IPv6_rpfilter=yes\n",
	"zones/external.xml":      `<zone><interface name="wan0"/><masquerade/><port port="17946" protocol="udp"/></zone>`,
	"zones/internal.xml":      `<zone><interface name="lan0"/><service name="dns"/></zone>`,
	"zones/trusted.xml":       `<zone target="ACCEPT"><interface name="pm0"/></zone>`,
	"policies/internet.xml":   `<policy target="ACCEPT"><ingress-zone name="internal"/><egress-zone name="external"/></policy>`,
	"policies/planetmesh.xml": `<policy target="ACCEPT"><ingress-zone name="ANY"/><egress-zone name="trusted"/></policy>`,
}

// startFirewalld runs firewalld on gw-lagos with its defaults, which include a reverse path filter for IPv6.
func (o *office) startFirewalld(ctx context.Context) error {
	for name, text := range firewalldFiles {
		if err := o.World().Host(lagos).WriteFile("firewalld/"+name, []byte(text), 0o644); err != nil {
			return err
		}
	}
	if err := o.Shell(ctx, lagos, "mount --bind firewalld /etc/firewalld; mount -t tmpfs tmpfs /var/log"); err != nil {
		return err
	}
	if err := o.startDaemon(ctx, lagos, "firewalld --nofork --nopid", "firewall-cmd --state"); err != nil {
		return err
	}
	return o.Shell(ctx, lagos, "nft list table inet firewalld | grep 'fib saddr'")
}
