package serverconf

import (
	"slices"
	"strings"
	"sync"
)

// RunBeside is the fix for a server that meshd cannot replace.
const RunBeside = "run meshd beside the unchanged server: docs/migrate-from-openvpn.md"

// rule says how meshd treats a group of options: it supports them, warns about them, or refuses them.
// If a rule does none of these, its options are ignored: they have no effect that a client, a host or a script could see.
type rule struct {
	names     string // the names of the options, separated by spaces
	supported bool
	least     int    // the minimum number of arguments of a supported option
	warning   string // a difference that affects only the administrator
	refusal   string // why meshd cannot replace a server with this option
	fix       string // the fix for the warning or the refusal; a refusal also offers RunBeside
}

// rules has every option of OpenVPN 2.4 to 2.7 (add_option in options.c), for the main file of a server.
var rules = []rule{
	{supported: true, names: "ccd-exclusive client-to-client comp-lzo compress duplicate-cn ifconfig-pool-linear mssfix ncp-disable " +
		"remote-cert-ku tcp-nodelay bind"},
	{supported: true, least: 1, names: "auth ca cd cert chroot cipher client-config-dir compat-mode config crl-verify data-ciphers " +
		"data-ciphers-fallback dev dev-node dev-type extra-certs fragment group hand-window ifconfig-ipv6 ifconfig-ipv6-pool " +
		"ifconfig-pool-persist ignore-unknown-option key key-direction key-method keysize local lport max-clients mode ncp-ciphers " +
		"ns-cert-type ping ping-exit ping-restart port proto push remote-cert-eku remote-cert-tls reneg-sec route " +
		"route-gateway route-ipv6 route-metric server-ipv6 status status-version tls-auth tls-cert-profile tls-cipher tls-crypt " +
		"tls-ciphersuites tls-crypt-v2 tls-groups tls-version-max tls-version-min topology tun-mtu tun-mtu-extra txqueuelen user " +
		"verify-client-cert verify-x509-name x509-username-field"},
	{supported: true, least: 2, names: "ifconfig ifconfig-pool keepalive server"},

	// The process and its log.
	{names: "daemon disable-dco down-pre echo engine errors-to-stderr fast-io iproute machine-readable-output memstats mlock mute " +
		"mute-replay-warnings nice parameter persist-key persist-local-ip persist-remote-ip persist-tun prng providers remap-usr1 " +
		"script-security setcon setenv setenv-safe suppress-timestamps syslog tmp-dir up-restart use-prediction-resistance " +
		"verb writepid"},
	// Sockets, queues and tables.
	{names: "bcast-buffers connect-freq connect-freq-initial explicit-exit-notify float hash-size max-routes max-routes-per-client " +
		"mtu-disc multihome ping-timer-rem rcvbuf replay-persist replay-window sndbuf socket-flags stale-routes-check tcp-queue-limit " +
		"tun-ipv6 tun-mtu-max"},
	// TLS and the data channel.
	{names: "allow-compression allow-deprecated-insecure-static-crypto askpass auth-nocache comp-noadapt dh disable-occ ecdh-curve " +
		"keying-material-exporter push-peer-info reneg-bytes reneg-pkts tls-export-cert tls-server " +
		"tls-timeout tran-window x509-track"},
	// Options that only a client or Windows uses.
	{names: "allow-nonadmin allow-pull-fqdn allow-recursive-routing auth-retry block-outside-dns connect-retry connect-retry-max " +
		"connect-timeout dhcp-option dhcp-pre-release dhcp-release dhcp-renew dns-updown foreign-option http-proxy-retry " +
		"http-proxy-timeout ifconfig-nowarn ip-remote-hint ip-win32 msg-channel pause-exit preresolve register-dns remote-random " +
		"remote-random-hostname resolv-retry route-delay route-ipv6-gateway route-method route-nopull rport server-poll-timeout " +
		"remote-ip-hint service socks-proxy-retry tap-sleep win-sys windows-driver"},
	{names: "management-client-group management-client-user management-forget-disconnect management-log-cache management-up-down"},

	{names: "management", warning: "meshd has no management interface", fix: "read the status file, or meshd status --json"},
	{names: "log log-append", warning: "meshd does not write this file", fix: "meshd events lists the connections of clients"},

	{
		names: "auth-gen-token auth-gen-token-secret auth-user-pass-optional auth-user-pass-verify client-cert-not-required " +
			"client-crresponse override-username username-as-common-name",
		refusal: "meshd checks no passwords",
	},
	{
		names:   "client-connect learn-address plugin tls-crypt-v2-verify tls-verify",
		refusal: "meshd runs no plug-ins or scripts, and this one can admit or refuse a client",
	},
	{
		names:   "client-disconnect down ifconfig-noexec ipchange route-noexec route-pre-down route-up up",
		refusal: "meshd runs no scripts, so the host would lack what a script sets up",
		fix:     "move that work, such as firewall rules, to a service of the host",
	},
	{
		names: "management-client management-client-auth management-client-pf management-external-cert management-external-key " +
			"management-hold management-query-passwords management-query-proxy management-query-remote management-signal",
		refusal: "meshd has no management interface, and this option lets that interface decide about clients",
	},
	{names: "lladdr server-bridge vlan-accept vlan-pvid vlan-tagging", refusal: "meshd does not bridge"},
	{
		names: "capath cryptoapicert pkcs11-cert-private pkcs11-id pkcs11-id-management pkcs11-pin-cache pkcs11-private-mode " +
			"pkcs11-protected-authentication pkcs11-providers pkcs12",
		refusal: "meshd reads certificates and keys only from PEM files",
		fix:     "convert the files, and name them with ca, cert and key",
	},
	{
		names: "compat-names force-tls-key-material-export no-name-remapping opt-verify peer-fingerprint single-session " +
			"tls-crypt-v2-max-age tls-exit tls-remote verify-hash",
		refusal: "meshd lacks this check, and would admit other clients",
	},
	{names: "inactive session-timeout", refusal: "meshd does not end a session after a time"},
	{
		names: "bind-dev block-ipv6 client-nat dns gremlin inetd link-mtu mark max-packet-size mtu-dynamic mtu-test no-iv no-replay " +
			"passtos port-share redirect-gateway redirect-private route-table shaper udp-mtu",
		refusal: "meshd lacks this option, and would send or route packets differently",
	},
	{
		names:   "disable ifconfig-ipv6-push ifconfig-push ifconfig-push-constraint iroute iroute-ipv6 push-remove push-reset",
		refusal: "the option is about one client",
		fix:     "move the line to the client-config-dir",
	},
	{
		names: "auth-token auth-token-user auth-user-pass client connection http-proxy http-proxy-option http-proxy-override " +
			"http-proxy-user-pass key-derivation nobind peer-id proto-force protocol-flags pull pull-filter push-continuation remote " +
			"secret socks-proxy static-challenge tls-client up-delay",
		refusal: "the option is for a client or a point-to-point tunnel",
		fix:     "remove the line",
	},
	{
		names: "dhcp-internal genkey help mktun rdns-internal rmtun show-adapters show-ciphers show-curves show-digests show-engines " +
			"show-gateway show-groups show-net show-net-up show-pkcs11-ids show-tls show-valid-subnets test-crypto version",
		refusal: "the option is a command, and starts no server",
		fix:     "remove the line",
	},
}

// tunnelRules has the options whose rule differs for the end of a point-to-point tunnel.
var tunnelRules = []rule{
	{supported: true, names: "client explicit-exit-notify float nobind persist-tun pull route-nopull tls-client tls-server up-delay"},
	{supported: true, least: 1, names: "peer-fingerprint remote rport secret"},
	{names: "max-clients status-version"},
	{names: "status", warning: "meshd does not write this file for a tunnel", fix: "read meshd status --json"},
	{
		names: "ccd-exclusive client-config-dir client-to-client duplicate-cn ifconfig-ipv6-pool ifconfig-pool ifconfig-pool-linear " +
			"ifconfig-pool-persist server server-ipv6 tls-crypt-v2",
		refusal: "the option is for a server with many clients",
	},
	{names: "allow-pull-fqdn", refusal: "meshd resolves no names in pushed routes, so their traffic would bypass the tunnel"},
	{names: "auth-token auth-token-user auth-user-pass static-challenge", refusal: "meshd sends no passwords"},
	{
		names:   "connection http-proxy http-proxy-option http-proxy-override http-proxy-user-pass proto-force socks-proxy",
		refusal: "meshd contacts one address of the peer, without a proxy",
	},
	{names: "pull-filter", refusal: "meshd applies all routes that the peer pushes, or none", fix: "use route-nopull and route"},
}

// ruleOf and tunnelRuleOf return the rules by option name.
var (
	ruleOf       = sync.OnceValue(func() map[string]*rule { return byName(rules) })
	tunnelRuleOf = sync.OnceValue(func() map[string]*rule { return byName(slices.Concat(rules, tunnelRules)) })
)

// byName indexes rules. A later rule for a name replaces an earlier one.
func byName(rules []rule) map[string]*rule {
	all := make(map[string]*rule)
	for i := range rules {
		for name := range strings.FieldsSeq(rules[i].names) {
			all[name] = &rules[i]
		}
	}
	return all
}

// IsOption reports whether OpenVPN has an option.
func IsOption(name string) bool { return ruleOf()[name] != nil }

// hasNoEffect reports whether meshd ignores an option in servers and in tunnels, with or without a warning.
// It is false for an unknown option.
func hasNoEffect(name string) bool {
	ignores := func(r *rule) bool { return r != nil && !r.supported && r.refusal == "" }
	return ignores(ruleOf()[name]) && ignores(tunnelRuleOf()[name])
}
