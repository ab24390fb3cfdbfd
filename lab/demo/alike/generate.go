//go:build linux

package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// server is a generated OpenVPN server with its host and its clients.
type server struct {
	seed      uint64
	lines     []string          // of server.conf
	inline    map[string]string // files of the authority, by option
	arguments []string          // after --config
	files     map[string]string // beside server.conf
	client    []string          // lines of every client
	clientKey [2]string         // an option of every client, and its file of the authority
	anna      []string          // further lines of that client

	pool, device string // such as 10.8.0 and tun0
	ipv6         bool
	forwards     bool
	firewall     string
}

func (s *server) String() string {
	return fmt.Sprintf("%s\narguments %q, keys %q, files %q, forwarding %t\n%s",
		strings.Join(s.lines, "\n"), s.arguments, s.inline, s.files, s.forwards, s.firewall)
}

type generator struct {
	*server
	random *rand.Rand
	net30  bool
}

func (g *generator) chance(percent int) bool { return g.random.IntN(100) < percent }

func (g *generator) pick(choices ...string) string { return choices[g.random.IntN(len(choices))] }

func (g *generator) add(lines ...string) { g.lines = append(g.lines, lines...) }

func (g *generator) maybe(percent int, lines ...string) {
	if g.chance(percent) {
		g.add(lines...)
	}
}

func (g *generator) both(line string) {
	g.add(line)
	g.client = append(g.client, line)
}

// generate chooses among the options that the files of installers, routers and guides have.
func generate(seed uint64) *server {
	s := &server{seed: seed, inline: map[string]string{}, files: map[string]string{}}
	g := &generator{server: s, random: rand.New(rand.NewPCG(seed, 0))}
	g.transport()
	g.keys()
	g.addresses()
	g.clientFiles()
	g.pushes()
	g.host()
	for _, line := range []string{
		"persist-key", "persist-tun", "mute 2000", "sndbuf 0", "fast-io", "script-security 2", "ifconfig-nowarn", "tls-server",
		"setenv opt block-outside-dns", "; a comment", "# B\xfcro", "max-clients 20", "user nobody\ngroup nogroup",
		"management /run/management.sock unix", "remote-cert-tls client", "tls-version-min 1.2", "tcp-nodelay", "reneg-sec 0",
	} {
		g.maybe(25, line)
	}
	g.random.Shuffle(len(s.lines), func(i, j int) { s.lines[i], s.lines[j] = s.lines[j], s.lines[i] })
	return s
}

func (g *generator) transport() {
	port := g.pick("1194", "1194", "443")
	g.add("port " + port)
	if g.chance(25) {
		g.add("proto " + g.pick("tcp", "tcp-server", "tcp6"))
		g.client = append(g.client, "remote 203.0.113.10 "+port+" tcp")
	} else {
		g.maybe(70, "proto "+g.pick("udp", "udp4", "udp6"))
		g.maybe(30, "explicit-exit-notify 1")
		g.client = append(g.client, "remote 203.0.113.10 "+port+" udp")
		if g.chance(10) {
			g.both("fragment 1300")
		}
	}
	g.device = g.pick("tun0", "tun0", "tun0", "tun3", "vpn")
	if g.device == "tun0" {
		g.add("dev tun")
	} else {
		g.add("dev "+g.device, "dev-type tun")
	}
	g.maybe(85, g.pick("keepalive 10 120", "keepalive 15 60", "ping 10\nping-restart 120\npush \"ping 10\""))
	g.maybe(25, g.pick("mssfix 1200", "mssfix 1300 mtu", "mssfix 1100 fixed", "mssfix 0"))
	if g.chance(15) {
		g.both("tun-mtu 1400")
	}
	if g.chance(25) {
		g.both(g.pick("comp-lzo", "comp-lzo no", "compress lz4-v2", "compress"))
	}
}

func (g *generator) keys() {
	g.add("dh none")
	for _, f := range [][2]string{{"ca", "pki/ca.crt"}, {"cert", "pki/issued/hub.crt"}, {"key", "pki/private/hub.key"}} {
		g.inline[f[0]] = f[1]
	}
	switch g.random.IntN(4) {
	case 0:
		g.inline["tls-auth"] = "static.key"
		g.add("key-direction 0")
		g.client = append(g.client, "key-direction 1")
		g.clientKey = [2]string{"tls-auth", "static.key"}
	case 1:
		g.inline["tls-crypt"] = "static.key"
		g.clientKey = [2]string{"tls-crypt", "static.key"}
	case 2:
		g.inline["tls-crypt-v2"] = "v2.key"
		g.clientKey = [2]string{"tls-crypt-v2", "v2-client.key"}
	}
	if g.chance(50) {
		g.both("auth " + g.pick("SHA256", "SHA512"))
	}
	g.maybe(40, "cipher "+g.pick("AES-256-CBC", "AES-128-GCM"))
	if g.chance(35) {
		g.both(g.pick("data-ciphers AES-128-GCM", "ncp-ciphers AES-256-CBC", "data-ciphers CHACHA20-POLY1305:AES-256-GCM"))
	}
	if g.chance(25) {
		g.arguments = append(g.arguments, "--crl-verify", "crl.pem")
	} else {
		g.add("crl-verify " + g.pick("crl.pem", serverDir+"crl.pem"))
	}
	if g.chance(30) {
		g.arguments = append(g.arguments, "--status", statusFile, "1", "--status-version", "2")
	} else {
		g.add("status "+statusFile+" 1", "status-version "+g.pick("1", "2", "3"))
	}
}

func (g *generator) addresses() {
	g.pool = g.pick("10.8.0", "10.8.0", "192.168.255")
	g.net30 = g.chance(35)
	if !g.net30 {
		g.add("topology subnet")
	}
	subnet := "server " + g.pool + ".0 255.255.255.0"
	switch kind := g.random.IntN(10); {
	case kind == 0:
		g.add(subnet+" nopool", fmt.Sprintf("ifconfig-pool %s.100 %[1]s.199", g.pool))
	case kind == 1 && !g.net30:
		if i := slices.IndexFunc(g.lines, func(line string) bool { return strings.HasPrefix(line, "proto tcp") }); i >= 0 {
			g.lines[i] = "proto tcp-server" // only the option "server" lets OpenVPN guess the role
		}
		g.maybe(50, "route-gateway "+g.pool+".2")
		g.add("mode server\ntls-server", "ifconfig "+g.pool+".1 255.255.255.0", fmt.Sprintf("ifconfig-pool %s.10 %[1]s.99", g.pool),
			`push "topology subnet"`, `push "route-gateway `+g.pool+`.1"`)
	default:
		g.add(subnet)
		g.maybe(15, fmt.Sprintf("ifconfig %s.1 %[1]s.2", g.pool))
		g.ipv6 = g.chance(35)
	}
	if g.ipv6 {
		g.add("server-ipv6 "+g.pick("fd08::/64", "fd08::/112"), `push "route-ipv6 fd10::/64"`)
	}
	if g.chance(50) {
		g.add("ifconfig-pool-persist ipp.txt")
		g.files["ipp.txt"] = g.pick("", "ben,"+g.pool+".12,\nformer,"+g.pool+".4\n", "no lease\nanna,10.99.0.4\n")
	}
	g.maybe(40, "client-to-client")
	g.maybe(15, "duplicate-cn")
}

// fixed returns the option for an address that ends in a number, which is the second host of a /30.
func (g *generator) fixed(number int) string {
	var ipv6 string
	// Such a client would get the first IPv6 address that the pool file lacks, which a restart of OpenVPN changes too.
	if _, persists := g.files["ipp.txt"]; persists && g.ipv6 {
		ipv6 = fmt.Sprintf("ifconfig-ipv6-push fd08::%d/112\n", number)
	}
	if g.net30 {
		return fmt.Sprintf("ifconfig-push %s.%d %[1]s.%[3]d\n", g.pool, number, number-1) + ipv6
	}
	return fmt.Sprintf("ifconfig-push %s.%d 255.255.255.0\n", g.pool, number) + ipv6
}

func (g *generator) clientFiles() {
	if !g.chance(70) {
		return
	}
	g.add("client-config-dir " + g.pick("ccd", serverDir+"ccd"))
	g.maybe(80, "route 192.168.20.0 255.255.255.0")
	g.maybe(70, `push "route 192.168.20.0 255.255.255.0"`)
	g.maybe(25, "ccd-exclusive")
	g.files["ccd/north"] = "iroute 192.168.20.0 255.255.255.0\n" + g.pick("", g.fixed(222), "route 192.168.20.0 255.255.255.0\n")
	g.files["ccd/anna"] = g.pick("", g.fixed(210), "push \"redirect-gateway def1\"\r\n", "push-remove dhcp-option\n")
	g.files["ccd/ben"] = g.pick("", "push-remove \"route 192.168.10.\"\n", "iroute 192.168.20.128 255.255.255.128\n")
	g.files["ccd/dora"] = g.fixed(230) // written when easy-rsa has added that client
}

func (g *generator) pushes() {
	g.maybe(65, `push "route 192.168.10.0 255.255.255.0"`)
	g.maybe(40, `push "redirect-gateway def1 bypass-dhcp"`)
	g.maybe(50, `push "dhcp-option DNS 198.51.100.7"`, `push 'dhcp-option DOMAIN corp.example'`)
	g.maybe(20, `push "route 10.0.0.0 255.0.0.0"`)
	if g.chance(15) { // several texts
		for i := range 45 {
			g.add(fmt.Sprintf(`push "route 172.20.%d.0 255.255.255.0"`, i))
		}
	}
	if g.chance(30) { // a client that does not wait for the server to offer a route
		g.anna = append(g.anna, "route 192.168.10.0 255.255.255.0", "route 198.51.100.0 255.255.255.0")
	}
}

func (g *generator) host() {
	g.forwards = g.chance(85)
	pool := g.pool + ".0/24"
	nat := g.pick("", "ip saddr "+pool+" oifname wan0 masquerade;", "ip saddr "+pool+" masquerade;",
		"ip saddr "+pool+" ip daddr != "+pool+" snat ip to 203.0.113.10;")
	forward := g.pick("", "",
		"iifname "+g.device+" ip daddr 192.168.10.6 drop;",
		"iifname "+g.device+" oifname "+g.device+" drop;",
		"policy drop; ct state established,related accept; iifname "+g.device+" oifname wan0 accept;",
		"policy drop; ct state established,related accept; ip saddr "+pool+" accept;")
	g.firewall = fmt.Sprintf("table inet host {\n chain out { type nat hook postrouting priority 100; %s }\n"+
		" chain through { type filter hook forward priority 0; %s }\n}\n", nat, forward)
}
