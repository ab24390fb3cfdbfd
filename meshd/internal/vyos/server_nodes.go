package vyos

import (
	"cmp"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/imported"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/meshd/internal/tunnelconf"
)

// vyosServers turns each interface in mode server into the options that VyOS gives to OpenVPN (server.conf.j2 and
// client.conf.j2 of vyos-1x).
func (im *importer) vyosServers() (servers []*server) {
	all := im.root.get("interfaces", "openvpn")
	for _, name := range all.values() {
		n := all.get(name)
		mode, line := n.value("mode")
		switch {
		case im.options.Interface != "" && im.options.Interface != name: // the options select another interface
		case mode != "server" || n.get("disable") != nil || !isInterface(name):
			im.out.Warn(line, "meshd vyos --import reads site-to-site tunnels", "%s is not an enabled server; skipped", imported.Quote(name))
		default:
			v := vyosServer{&server{im: im, name: name, clients: map[string][]tunnelconf.Option{}}, n}
			v.read()
			if im.reportFaults(name) {
				v.refuse(tunnelconf.Option{Source: name}, "a line that could not be read may be about this server", "fix the lines in the warnings")
			}
			if file := v.finish(); file != nil {
				im.listReferences(name, file.Pool.Subnets())
			}
			servers = append(servers, v.server)
		}
	}
	im.reportFaults("")
	return servers
}

// vyosServer translates the settings of one interface into the options of a server.
// In its methods, the parameter "at" is an Option that supplies the line and the name of the setting, for messages.
type vyosServer struct {
	*server
	node *node // "interfaces openvpn vtunN"
}

// serverNodes maps each simple setting to the first words of its option. The value of the setting becomes the last word.
// For example, "server name-server 10.0.0.1" becomes "push dhcp-option DNS 10.0.0.1". Some of the options, such as plugin
// and server-bridge, are listed only so that package serverconf refuses them with its own reason.
var serverNodes = map[string]string{
	"mode": "mode", "device-type": "dev-type", "protocol": "proto", "local-host": "local", "local-port": "lport", "hash": "auth",
	"persistent-tunnel": "persist-tun", "use-lzo-compression": "comp-lzo", "replace-default-route": "push redirect-gateway def1",
	"server topology": "topology", "server max-connections": "max-clients", "server reject-unconfigured-clients": "ccd-exclusive",
	"server domain-name": "push dhcp-option DOMAIN", "server name-server": "push dhcp-option DNS",
	"server mfa": "plugin", "server bridge": "server-bridge", "bridge-group": "server-bridge",
	"tls ca-cert-file": "ca", "tls cert-file": "cert", "tls key-file": "key", "tls crl-file": "crl-verify", "tls crypt-file": "tls-crypt",
	"tls auth-file": "tls-auth", "tls tls-version-min": "tls-version-min", "tls dh-file": "dh", "tls dh-params": "dh", "tls role": "tls-server",
}

// read adds the options that VyOS always sets, then those of the settings, and last those of openvpn-option.
func (v vyosServer) read() {
	iface := tunnelconf.Option{Source: v.name}
	v.emit(iface, "dev", v.name)
	v.emit(iface, "dev-type tun")
	v.emit(iface, "key-direction 0")
	v.readKeepalive()
	v.walk(v.node, nil)
	raw := v.node.get("openvpn-option") // last, as on the router
	for _, text := range raw.values() {
		at := tunnelconf.Option{Line: raw.lineOf(text), Source: "openvpn-option"}
		list, problem := tunnelconf.ParseArguments(strings.ReplaceAll(text, "&quot;", `"`))
		if problem != "" {
			v.refuse(at, problem, pasteAgain)
		}
		for _, o := range list {
			at.Source = "openvpn-option " + o.Name
			v.emit(at, o.Name, o.Args...)
		}
	}
	// The default of the router differs between releases, and is not that of OpenVPN. It decides the clients' addresses.
	if !slices.ContainsFunc(v.options, func(o serverconf.Option) bool { return o.Name == "topology" }) {
		v.refuse(iface, "the configuration names no topology, and the default depends on the router's release",
			"import a copy of /run/openvpn/"+v.name+`.conf, or add "server topology" with the value of the running server`)
	}
}

// emit adds an option to the server. words has the option's name and its first arguments, and args has the rest.
func (v vyosServer) emit(at tunnelconf.Option, words string, args ...string) {
	v.addOption(asOption(at, words, args...))
}

// asOption returns an option with the line and the source of o. words has the name and the first arguments, and args has
// the rest. The arguments of "push" are joined into one, the pushed option.
func asOption(o tunnelconf.Option, words string, args ...string) tunnelconf.Option {
	name, first, _ := strings.Cut(words, " ")
	o.Name = name
	o.Args = append(strings.Fields(first), args...)
	if name == "push" {
		o.Args = []string{strings.Join(o.Args, " ")}
	}
	return o
}

// readKeepalive adds the option keepalive. In mode server, failure-count is a number of pings, so the timeout is the
// product of interval and failure-count.
func (v vyosServer) readKeepalive() {
	interval, intervalLine := v.node.value("keep-alive", "interval")
	failures, failuresLine := v.node.value("keep-alive", "failure-count")
	at := tunnelconf.Option{Line: cmp.Or(intervalLine, failuresLine), Source: "keep-alive"}
	seconds, badInterval := strconv.Atoi(cmp.Or(interval, "10"))
	pings, badCount := strconv.Atoi(cmp.Or(failures, "60"))
	if v.check(at, cmp.Or(badInterval, badCount)) {
		v.emit(at, "keepalive", strconv.Itoa(seconds), strconv.Itoa(seconds*pings))
	}
}

// walk translates the settings below parent. above is the path from the interface to parent.
// A setting in serverNodes gives one option for each of its values. readCiphers and readNode translate the other settings.
func (v vyosServer) walk(parent *node, above []string) {
	for _, word := range parent.values() {
		n := parent.get(word)
		path := append(slices.Clip(above), word)
		at := tunnelconf.Option{Line: n.line, Source: strings.Join(path, " ")}
		option, isSimple := serverNodes[at.Source]
		switch {
		case at.Source == "server" || at.Source == "tls" || at.Source == "encryption": // a group of settings
			v.walk(n, path)
		case path[0] == "encryption":
			v.readCiphers(at, word, n.values())
		case !isSimple:
			v.readNode(at, n)
		case len(n.children) == 0: // a setting without a value
			v.emit(at, option)
		default:
			for _, value := range n.values() {
				at.Line = n.lineOf(value)
				if option == "proto" && value == "tcp-passive" {
					value = "tcp-server"
				}
				v.emit(at, option, value)
			}
		}
	}
}

// readCiphers translates the setting "encryption OPTION", whose values are words. The setting has the same name as the
// option of OpenVPN, except for disable-ncp.
func (v vyosServer) readCiphers(at tunnelconf.Option, option string, words []string) {
	if option == "disable-ncp" {
		v.emit(at, "ncp-disable")
		return
	}
	if len(words) == 0 { // "encryption aes256" of 1.2 and EdgeOS
		words = []string{option}
		option = "cipher"
	}
	for i, word := range words {
		cipher, _ := cipherNamed(word) // an unknown word is passed on, for package serverconf to check
		words[i] = cmp.Or(string(cipher), word)
	}
	v.emit(at, option, strings.Join(words, ":"))
}

// readNode translates the settings that need more than another name. at.Source is the path of the setting, and n is its node.
func (v vyosServer) readNode(at tunnelconf.Option, n *node) {
	value, _ := n.value()
	switch at.Source {
	case "keep-alive", "openvpn-option": // read handles these
	case "description", "ip-version", "offload":
		v.pass(at)
	case "firewall", "ip", "ipv6", "policy", "traffic-policy", "mirror", "redirect", "vrf":
		v.warn(at, "does not apply to the interface of meshd", "repeat the setting in the firewall of the gateway, or use the ACL")
	case "server subnet":
		// The option "server" implies a pool of client addresses. "nopool" turns that pool off in favour of client-ip-pool.
		pool := v.node.get("server", "client-ip-pool")
		for _, o := range networkOptions(at, n, "server") {
			if o.Name == "server" && pool != nil && pool.get("disable") == nil {
				o.Args = append(o.Args, "nopool")
			}
			v.addOption(o)
		}
	case "server push-route":
		for _, o := range networkOptions(at, n, "push route") {
			v.addOption(o)
		}
	case "server client-ip-pool":
		if n.get("disable") == nil {
			first, _ := n.value("start")
			last, _ := n.value("stop")
			v.emit(at, "ifconfig-pool", first, last)
		}
	case "server client":
		for _, name := range n.values() {
			v.clients[name] = clientOptions(n.get(name))
			for _, o := range networkOptions(at, n.get(name, "subnet"), "route") { // replaces the router's static route to the subnet
				v.addOption(o)
			}
		}
	case "tls ca-certificate":
		var certificates, crls []string
		for _, name := range n.values() {
			certificate, _ := v.im.root.value("pki", "ca", name, "certificate")
			certificates = append(certificates, certificate)
			crls = append(crls, v.im.root.get("pki", "ca", name, "crl").values()...)
		}
		v.emitPEM(at, "ca", "CERTIFICATE", certificates...)
		if len(crls) > 0 {
			v.emitPEM(at, "crl-verify", "X509 CRL", crls...)
		}
	case "tls certificate":
		certificate, _ := v.im.root.value("pki", "certificate", value, "certificate")
		key, _ := v.im.root.value("pki", "certificate", value, "private", "key")
		v.emitPEM(at, "cert", "CERTIFICATE", certificate)
		v.emitPEM(at, "key", "PRIVATE KEY", key)
	case "tls auth-key", "tls crypt-key":
		key, _ := v.im.root.value("pki", "openvpn", "shared-secret", value, "key")
		if isHidden(key) {
			v.refuse(at, pkiMissing, pkiFix)
		}
		at.Inline = "-----BEGIN OpenVPN Static key V1-----\n" + key + "\n-----END OpenVPN Static key V1-----\n"
		v.emit(at, strings.NewReplacer(" ", "-", "-key", "").Replace(at.Source)) // tls-auth or tls-crypt
	default:
		v.refuse(at, "meshd has no such setting for a server", serverconf.RunBeside)
	}
}

// The refusal of a key or certificate that the section pki lacks. The import does not leave such a file to the operator,
// because without the section it cannot even see whether a CRL exists.
const (
	pkiMissing = "its entry in the section pki is missing, hidden or damaged"
	pkiFix     = "import a copy of /config/config.boot"
)

// emitPEM adds an option with an inline file, which has one PEM block of the given kind for each base64 value.
func (v vyosServer) emitPEM(at tunnelconf.Option, option, kind string, values ...string) {
	var file []byte
	for _, value := range values {
		der, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(value), ""))
		if err != nil || isHidden(value) {
			v.refuse(at, pkiMissing, pkiFix)
		}
		file = append(file, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})...)
	}
	at.Inline = string(file)
	v.emit(at, option)
}

// networkOptions returns an option for each prefix below n: "OPTION ADDRESS NETMASK" for IPv4, or else "OPTION-ipv6 PREFIX".
func networkOptions(at tunnelconf.Option, n *node, option string) (out []tunnelconf.Option) {
	for _, value := range n.values() {
		at.Line = n.lineOf(value)
		o := asOption(at, option+"-ipv6", value)
		if p, _ := netip.ParsePrefix(value); p.Addr().Is4() {
			o = asOption(at, fmt.Sprint(option, " ", p.Addr(), " ", net.IP(net.CIDRMask(p.Bits(), 32))))
			if metric, _ := n.value(value, "metric"); metric != "" {
				// Only a pushed route has a metric. The syntax puts a next hop before the metric, and vpn_gateway is the default.
				o.Args[len(o.Args)-1] += " vpn_gateway " + metric
			}
		}
		out = append(out, o)
	}
	return out
}

// clientOptions translates the settings below "server client NAME" into the options of that client's file.
func clientOptions(client *node) (out []tunnelconf.Option) {
	for _, word := range client.values() {
		n := client.get(word)
		at := tunnelconf.Option{Line: n.line, Source: "server client " + word}
		switch word {
		case "subnet":
			out = append(out, networkOptions(at, n, "iroute")...)
		case "push-route":
			out = append(out, networkOptions(at, n, "push route")...)
		case "ip":
			for _, addr := range n.values() {
				out = append(out, asOption(at, "ifconfig-push", addr))
			}
		default:
			out = append(out, asOption(at, word))
		}
	}
	return out
}
