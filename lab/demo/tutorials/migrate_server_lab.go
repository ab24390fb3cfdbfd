//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/suitebin"
)

// vpnClient is a host with a certificate of its name. An empty version means the OpenVPN of this system.
type vpnClient struct {
	name, version  string
	tcp, redirects bool
}

// vpnClients are the clients that may connect. The guide revokes dora, and makes north a gateway.
var vpnClients = []vpnClient{
	{name: "north", version: "2.5."}, {name: "south", version: "2.7."}, {name: "anna", redirects: true},
	{name: "ben", version: "2.7."}, {name: "dora", version: "2.5.", redirects: true}, {name: "carl", tcp: true},
}

var revokedClient = vpnClient{name: "eve"}

// serverCompany is company with more laptops and the site lima.
func serverCompany() netlab.Topology {
	t := company()
	for i, name := range []string{"carl", "dora", "eve", "lima"} {
		wan := netlab.Iface{Net: "wan", Name: "wan0", Addrs: []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("203.0.113.%d/24", 43+i))}}
		t.Hosts = append(t.Hosts, netlab.HostSpec{Name: name, Interfaces: []netlab.Iface{wan}, Gateways: t.Host("anna").Gateways})
	}
	lan := netip.MustParsePrefix("192.168.40.1/24")
	t.Nets = append(t.Nets, netlab.Net{Name: "lima", Prefixes: []netip.Prefix{lan.Masked()}})
	t.Host("lima").Interfaces = append(t.Host("lima").Interfaces, netlab.Iface{Net: "lima", Name: "lan0", Addrs: []netip.Prefix{lan}})
	// Gateways probe each other's private addresses, which is no leak.
	private := leakCounter("ip daddr { 10.0.0.0/8, 192.168.0.0/16 } th dport != 17946")
	t.Host("office").Firewall = officeFirewall + private
	for _, c := range vpnClients {
		t.Host(c.name).Firewall = private
		if c.redirects {
			t.Host(c.name).Firewall = leakCounter("ip daddr != 203.0.113.10")
		}
	}
	return t
}

const installServers = `
nft 'table ip vpn { chain out { type nat hook postrouting priority 100; oifname eth0 ip saddr != 192.168.10.0/24 masquerade; }; }'
make-cadir /etc/openvpn/ca; cd /etc/openvpn/ca
export EASYRSA_BATCH=1
./easyrsa init-pki; ./easyrsa build-ca nopass; ./easyrsa build-server-full hub nopass
for name in north south anna ben carl dora eve; do
	./easyrsa --use-algo=ec --curve=prime256v1 build-client-full $name nopass
	printf '<ca>\n%s\n</ca>\n<cert>\n%s\n</cert>\n<key>\n%s\n</key>\n' "$(cat pki/ca.crt)" "$(cat pki/issued/$name.crt)" "$(cat pki/private/$name.key)" >$name.inline
done
./easyrsa revoke eve; ./easyrsa gen-crl
cp pki/ca.crt pki/crl.pem pki/issued/hub.crt pki/private/hub.key ../server; cd ../server
openvpn --genkey secret tls-crypt.key
openvpn --genkey tls-crypt-v2-server v2.key; openvpn --tls-crypt-v2 v2.key --genkey tls-crypt-v2-client tls-crypt-v2.key
tee server.conf >tcp.conf <<END
dev tun
ca ca.crt
cert hub.crt
key hub.key
dh none
crl-verify crl.pem
keepalive 2 20
persist-tun
push "route 192.168.10.0 255.255.255.0"
push "route 192.168.20.0 255.255.255.0"
push "route 192.168.30.0 255.255.255.0"
END
cat >>server.conf <<END
topology subnet
server 10.8.0.0 255.255.255.0
server-ipv6 fd08::/64
ifconfig-pool-persist ipp.txt
client-config-dir ccd
client-to-client
route 192.168.20.0 255.255.255.0
route 192.168.30.0 255.255.255.0
push "route 10.8.1.0 255.255.255.0"
push "dhcp-option DNS 10.8.0.1"
tls-crypt tls-crypt.key
explicit-exit-notify 1
END
printf 'proto tcp\nport 443\ntopology net30\nserver 10.8.1.0 255.255.255.0\nduplicate-cn\ntls-crypt-v2 v2.key\n' >>tcp.conf
printf 'anna,10.8.0.7,fd08::1005\nben,10.8.0.8,fd08::1006\ndora,10.8.0.9,fd08::1007\n' >ipp.txt
mkdir ccd
printf 'ifconfig-push 10.8.0.20 255.255.255.0\niroute 192.168.20.0 255.255.255.0\n' >ccd/north
echo 'iroute 192.168.30.0 255.255.255.0' >ccd/south
echo 'push "redirect-gateway def1"' | tee ccd/anna >ccd/dora
`

// fetchOpenVPNs returns the shell command of each version.
func fetchOpenVPNs(ctx context.Context) (map[string]string, error) {
	folder, err := suitebin.OpenVPN.CacheFolder()
	if err != nil {
		return nil, err
	}
	commands := map[string]string{"": "openvpn"}
	for version, suites := range map[string][]string{"2.5.": {"bullseye"}, "2.7.": {"forky", "sid"}} {
		p, err := suitebin.OpenVPN.Fetch(ctx, folder, version, suites...)
		if err != nil {
			return nil, err
		}
		commands[version] = "env '" + strings.Join(slices.Concat(p.Env, p.Command), "' '") + "'"
	}
	commands["2.7."] += " --dns-updown disable" // the hosts share the resolv.conf of this machine
	return commands, nil
}

func (m *serverMigration) startClient(ctx context.Context, c vpnClient, command string) error {
	remote, wrap := "1194 udp", "tls-crypt"
	if c.tcp {
		remote, wrap = "443 tcp", "tls-crypt-v2"
	}
	certificates, errCertificates := m.Host("hub").ReadFile("/etc/openvpn/ca/" + c.name + ".inline")
	key, errKey := m.Host("hub").ReadFile("/etc/openvpn/server/" + wrap + ".key")
	m.files[c.name] = fmt.Appendf(nil, "client\ndev tun\nnobind\npersist-tun\nconnect-retry 1 4\nserver-poll-timeout 10\nhand-window 20\nremote-cert-tls server\n"+
		"remote 203.0.113.10 %s\n%s<%s>\n%s</%[3]s>\n", remote, certificates, wrap, key)
	err := errors.Join(errCertificates, errKey, m.Host(c.name).WriteFile("hub.conf", m.files[c.name], 0o600))
	if err == nil {
		m.clients[c.name], err = m.start(ctx, c.name, command+" --config hub.conf")
	}
	return err
}

// serverFlows work with OpenVPN, and after each step of the guide.
func serverFlows() []probe {
	const hub = "192.168.10.2"
	return append(flowProbes([][3]string{
		{"north-pc", "192.168.10.5", hub}, {"south-pc", "192.168.10.5", hub}, {"anna", "192.168.10.5", hub}, {"ben", "192.168.10.5", hub},
		{"carl", "192.168.10.5", hub}, {"dora", "192.168.10.5", hub}, {"north", "192.168.10.5", hub}, {"anna", "10.8.0.1", "10.8.0.7"},
		{"north-pc", "192.168.30.5", "192.168.20.5"}, {"south-pc", "192.168.20.5", "192.168.30.5"}, {"south-pc", "10.8.0.8", "192.168.30.5"},
		{"anna", "192.168.20.5", "10.8.0.7"}, {"ben", "192.168.30.5", "10.8.0.8"}, {"dora", "10.8.0.8", "10.8.0.9"}, {"carl", "192.168.20.5", "10.8.1.6"},
		{"dc", "192.168.20.5", "192.168.10.53"}, {"dc", "192.168.30.5", "192.168.10.53"}, {"anna", "[fd08::1006]", "fd08::1005"},
		{"anna", webServer, "203.0.113.10"}, {"dora", webServer, "203.0.113.10"}, {"ben", webServer, "203.0.113.42"}, {"north-pc", webServer, "203.0.113.20"},
	}), slices.DeleteFunc(names(), func(p probe) bool { return p.from == "south-pc" })...)
}
