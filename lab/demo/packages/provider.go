//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// routerUnit makes a gateway a router with a default route, from before meshd starts until after it has stopped. Its pauses
// stand for a slow DHCP server and a slow shutdown.
const routerUnit = `[Unit]
After=network-pre.target
Before=meshd.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -ec 'ip route replace default via %v; echo 1 >/proc/sys/net/ipv4/conf/eth1/forwarding; sleep 2'
ExecStop=/bin/sh -ec 'sleep 2; echo 0 >/proc/sys/net/ipv4/conf/eth1/forwarding; ip route delete default'
[Install]
WantedBy=multi-user.target
`

// rebootUnderTraffic reboots gw20 while pc20 sends to another site and to the internet. gw40, which runs no meshd yet, is the
// provider. It must get the packets for the internet, and none for the other site.
func (d *demo) rebootUnderTraffic(ctx context.Context) error {
	const unit = "/etc/systemd/system/router.service"
	const count = `nft 'table ip clear {
		chain mesh { type filter hook prerouting priority raw; ip daddr 192.168.30.50 counter; }
		chain internet { type filter hook prerouting priority raw; ip daddr 198.51.100.1 counter; }
	}'`
	gateway := d.world.Host("gw20")
	provider := d.world.Net().Host("gw40").Spec().Interfaces[0].Addrs[0].Addr()
	_, countErr := d.sh(ctx, "gw40", count)
	writeErr := gateway.WriteFile(ctx, unit, fmt.Appendf(nil, routerUnit, provider), 0o644)
	_, enableErr := d.sh(ctx, "gw20", "systemctl enable --now router.service")
	if err := errors.Join(countErr, writeErr, enableErr, d.awaitPing(ctx, "pc20", "pc30")); err != nil {
		return err
	}
	conn, err := d.world.Net().Host("pc20").ListenPacket(ctx, "udp", ":0")
	if err != nil {
		return err
	}
	defer conn.Close()
	sending, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		for sleep.For(sending, 5*time.Millisecond) == nil {
			for _, to := range []net.IP{{192, 168, 30, 50}, {198, 51, 100, 1}} {
				_, _ = conn.WriteTo([]byte("confidential"), &net.UDPAddr{IP: to, Port: 514}) // fails while the gateway is down
			}
		}
	}()
	if err := errors.Join(gateway.Reboot(ctx), d.awaitPing(ctx, "pc20", "pc30")); err != nil {
		return err
	}
	_, disableErr := d.sh(ctx, "gw20", "systemctl disable router.service && rm "+unit)
	return errors.Join(disableErr,
		d.expect(ctx, "gw40", "nft list chain ip clear mesh", "packets 0 "),
		d.expect(ctx, "gw40", "nft list chain ip clear internet | grep -v 'packets 0 '; nft delete table ip clear", "packets "))
}
