//go:build linux

package main

import (
	"context"
	"crypto/ecdh"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// officeFirewall is that of a stateful router. It has no route to the VPN.
const officeFirewall = `table ip office {
	chain ports { type nat hook prerouting priority dstnat; iifname wan0 meta l4proto { tcp, udp } th dport { 443, 1194, 1195, 17946, 51820 } dnat to 192.168.10.2; }
	chain uplink { type nat hook postrouting priority srcnat; oifname wan0 masquerade; }
	chain stateful { type filter hook forward priority filter; ct state invalid drop; iifname wan0 ct state new ct status ! dnat drop; }
}
`

// leakCounter counts the IPv4 packets that match and leave by the uplink.
func leakCounter(match string) string {
	return "table ip watch {\n chain leaks { type filter hook postrouting priority 0; oifname wan0 " + match + " counter; }\n}\n"
}

// company has the addresses of the guide. Branch north has its own internet access. Branch south and the phones send
// everything to the hub. Of the office, only dc has routes to the branches.
//
//	nas .5, dc .53, hub .2 ─ 192.168.10.0/24 ─ office .10 ┐                ┌ north .20 ─ 192.168.20.0/24 ─ north-pc .5
//	                                  anna .41, ben .42 ─┴ 203.0.113.0/24 ┴ south .30 ─ 192.168.30.0/24 ─ south-pc .5
//	                                                        isp .1, with a web server and a resolver
func company() netlab.Topology {
	const private, outsideTunnel = "ip daddr { 10.0.0.0/8, 192.168.0.0/16 }", "ip daddr != 203.0.113.10"
	subnets := map[string]string{"wan": "203.0.113", "office": "192.168.10", "north": "192.168.20", "south": "192.168.30"}
	addr := func(net string, n int) netip.Addr { return netip.MustParseAddr(fmt.Sprintf("%s.%d", subnets[net], n)) }
	on := func(net, name string, n int) []netlab.Iface {
		return []netlab.Iface{{Net: net, Name: name, Addrs: []netip.Prefix{netip.PrefixFrom(addr(net, n), 24)}}}
	}
	host := func(name, net string, n int) netlab.HostSpec {
		return netlab.HostSpec{Name: name, Interfaces: on(net, "eth0", n), Gateways: []netip.Addr{addr(net, 1)}}
	}
	outside := func(name string, n int, firewall string) netlab.HostSpec {
		h := netlab.HostSpec{Name: name, Interfaces: on("wan", "wan0", n), Gateways: []netip.Addr{addr("wan", 1)}, Firewall: firewall}
		if subnets[name] != "" {
			h.Interfaces, h.Forward, h.NAT = append(h.Interfaces, on(name, "lan0", 1)...), true, []netlab.NAT{{Out: "wan0"}}
		}
		return h
	}
	t := netlab.Topology{Hosts: []netlab.HostSpec{
		{Name: "isp", Interfaces: on("wan", "eth0", 1), Forward: true},
		outside("office", 10, officeFirewall+leakCounter(private)), outside("north", 20, leakCounter(private)), outside("south", 30, leakCounter(outsideTunnel)),
		outside("anna", 41, leakCounter(outsideTunnel)), outside("ben", 42, leakCounter(outsideTunnel)),
		host("hub", "office", 2), host("nas", "office", 5), host("dc", "office", 53), host("north-pc", "north", 5), host("south-pc", "south", 5),
	}}
	for net := range subnets {
		t.Nets = append(t.Nets, netlab.Net{Name: net, Prefixes: []netip.Prefix{netip.PrefixFrom(addr(net, 0), 24)}})
	}
	t.Host("hub").Forward, t.Host("office").NAT = true, nil // that NAT forwards no port
	for _, branch := range []string{"north", "south"} {
		t.Host("dc").Routes = append(t.Host("dc").Routes, netlab.Route{Dst: netip.PrefixFrom(addr(branch, 0), 24), Via: addr("office", 2)})
	}
	return t
}

const dnsmasq = "dnsmasq --keep-in-foreground --conf-file=/dev/null --no-hosts --pid-file= --user=root --group= --log-facility=- "

// services are the commands of the hub's units, apart from wg-quick.
var services = map[string]string{
	"openvpn-server@north":  "openvpn --cd /etc/openvpn/server --config north.conf",
	"openvpn-server@south":  "openvpn --cd /etc/openvpn/server --config south.conf",
	"openvpn-server@server": "openvpn --cd /etc/openvpn/server --config server.conf",
	"openvpn-server@tcp":    "openvpn --cd /etc/openvpn/server --config tcp.conf",
	"dnsmasq":               dnsmasq + "--bind-dynamic --except-interface=eth0",
	"meshd":                 "meshd run",
}

// oldVPN is the company's network, and stands in for systemd on its hub.
type oldVPN struct {
	*netlab.World
	units map[string]*netlab.Process
}

func (v *oldVPN) shell(ctx context.Context, host, script string) *netlab.Cmd {
	return v.Host(host).Command(ctx, "sh", "-ec", "PATH="+v.Host(host).Dir()+"/bin:$PATH\n"+script)
}

func (v *oldVPN) run(ctx context.Context, host, script string) error {
	if out, err := v.shell(ctx, host, script).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", host, err, out)
	}
	return nil
}

func (v *oldVPN) start(ctx context.Context, host, command string) (*netlab.Process, error) {
	return v.Host(host).StartCommand(v.shell(ctx, host, "exec "+command))
}

// wgQuick redirects the output, because wireguard-go keeps it open.
func (v *oldVPN) wgQuick(ctx context.Context, host, args string) error {
	return v.run(ctx, host, "wg-quick "+args+" >wg.log 2>&1 || { cat wg.log; false; }")
}

// systemctl starts or stops units of the hub.
func (v *oldVPN) systemctl(ctx context.Context, enable bool, units ...string) (err error) {
	for _, unit := range units {
		switch {
		case unit == "wg-quick@wg0" && enable:
			err = v.wgQuick(ctx, "hub", "up wg0")
		case unit == "wg-quick@wg0":
			err = v.wgQuick(ctx, "hub", "down wg0")
		case services[unit] == "" || !enable && v.units[unit] == nil:
			err = errors.New("the hub has no such unit")
		case enable:
			if v.units[unit], err = v.start(ctx, "hub", services[unit]); err == nil && unit == "meshd" {
				err = v.units[unit].WaitLog(ctx, "gateway started")
			}
		default:
			err = v.units[unit].Stop(ctx)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", unit, err)
		}
	}
	return nil
}

// install gives the future gateways meshd and a private /etc and /var/lib, and starts the DNS servers.
func (v *oldVPN) install(ctx context.Context, meshd string, gateways ...string) error {
	for _, name := range gateways {
		if _, err := v.Host(name).Run(ctx, "sh", "-ec", `mkdir bin upper work; ln -s "$0" bin/meshd
		mount -t overlay -o "lowerdir=/etc,upperdir=$PWD/upper,workdir=$PWD/work" overlay /etc; mount -t tmpfs tmpfs /var/lib
		rm -f /etc/resolv.conf; echo nameserver 192.168.10.53 >/etc/resolv.conf; rm -rf /etc/meshd; mkdir -p /etc/openvpn/server`, meshd); err != nil {
			return err
		}
	}
	if err := v.run(ctx, "isp", "ip address add "+webServer+" dev lo; ip address add 198.51.100.53 dev lo"); err != nil {
		return err
	}
	_, errISP := v.start(ctx, "isp", dnsmasq+"--no-resolv --local=/example.org/ --host-record=www.example.org,"+webServer)
	_, errDC := v.start(ctx, "dc", dnsmasq+"--no-resolv --server=198.51.100.53 --local=/corp.example/ --host-record=nas.corp.example,192.168.10.5 "+
		"--host-record=till.corp.example,192.168.30.5 --cname=files.corp.example,nas.corp.example --srv-host=_ldap._tcp.corp.example,nas.corp.example,389")
	return errors.Join(errISP, errDC)
}

// installTunnels writes the files of the old VPN, and starts the tunnels of the phones and branches.
func (v *oldVPN) installTunnels(ctx context.Context) error {
	return errors.Join(v.installPhones(ctx),
		v.installBranch(ctx, "north", 0, "route 192.168.0.0 255.255.0.0\nroute 10.8.0.0 255.255.255.0"), v.installBranch(ctx, "south", 1, "redirect-gateway def1"))
}

func (v *oldVPN) installBranch(ctx context.Context, name string, n int, routes string) error {
	hub, branch, path := v.Host("hub"), v.Host(name), "/etc/openvpn/server/"+name
	if err := v.run(ctx, "hub", "openvpn --genkey secret "+path+".key"); err != nil {
		return err
	}
	key, err := hub.ReadFile(path + ".key")
	both := fmt.Sprintf("dev tun\nport %d\nsecret %s.key\ncipher AES-256-CBC\nauth SHA256\nping 2\npersist-tun\n", 1194+n, name)
	near, far := fmt.Sprint("10.9.0.", 4*n+1), fmt.Sprint("10.9.0.", 4*n+2)
	if err := errors.Join(err,
		hub.WriteFile(path+".conf", fmt.Appendf(nil, "%sifconfig %s %s\nroute 192.168.%d.0 255.255.255.0\n", both, near, far, 20+10*n), 0o600),
		branch.WriteFile(name+".key", key, 0o600),
		branch.WriteFile("hub.conf", fmt.Appendf(nil, "%sifconfig %s %s\nremote 203.0.113.10\n%s\n", both, far, near, routes), 0o600)); err != nil {
		return err
	}
	_, err = v.start(ctx, name, "openvpn --config hub.conf")
	return err
}

func (v *oldVPN) installPhones(ctx context.Context) error {
	keys := func() (private, public string) {
		k, _ := ecdh.X25519().GenerateKey(rand.Reader) // cannot fail
		return base64.StdEncoding.EncodeToString(k.Bytes()), base64.StdEncoding.EncodeToString(k.PublicKey().Bytes())
	}
	hubPrivate, hubPublic := keys()
	var server strings.Builder
	fmt.Fprintf(&server, `[Interface]
Address = 10.8.0.1/24
ListenPort = 51820
PrivateKey = %s
PostUp = nft 'table ip vpn { chain out { type nat hook postrouting priority 100; oifname eth0 ip saddr != 192.168.10.0/24 masquerade; }; }'
PostDown = nft delete table ip vpn
`, hubPrivate)
	for i, name := range []string{"anna", "ben"} {
		private, public := keys()
		fmt.Fprintf(&server, "\n# %s\n[Peer]\nPublicKey = %s\nAllowedIPs = 10.8.0.%d/32\n", name, public, i+2)
		file := fmt.Appendf(nil, "[Interface]\nPrivateKey = %s\nAddress = 10.8.0.%d/32\n[Peer]\nPublicKey = %s\nEndpoint = 203.0.113.10:51820\nAllowedIPs = 0.0.0.0/0\n", private, i+2, hubPublic)
		if err := errors.Join(v.Host(name).WriteFile("wg0.conf", file, 0o600), v.wgQuick(ctx, name, "up ./wg0.conf")); err != nil {
			return err
		}
	}
	return v.Host("hub").WriteFile("/etc/wireguard/wg0.conf", []byte(server.String()), 0o600)
}
