package tunnelconf

import (
	"slices"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/meshd/internal/imported"
)

// Option is one option that the router's openvpn runs with.
type Option struct {
	Name   string
	Args   []string
	Inline string // text of a file that is inline in the configuration
	Line   int
	Source string // the setting as the router's configuration names it, for messages
}

// optionRule says what a group of options means for the gateway's end of the tunnel. At most one of take, refuse and
// warn is set. If none is set, the options concern only the router.
type optionRule struct {
	names  string               // the names of the options, separated by spaces
	least  int                  // the minimum number of arguments; checked only with take
	most   int                  // the maximum number of arguments; checked only with take
	take   func(*Entry, Option) // records the option in the Entry
	refuse string               // why the gateway cannot be the other end of such a tunnel
	warn   string               // what the option will cause
	fix    string               // the fix for refuse or warn
}

// options has a rule for every option of OpenVPN 2.3 to 2.7 (add_option in options.c of these branches).
// A rule follows from what the option does to packets, not from who may use the option.
var options = []optionRule{
	{names: "dev", least: 1, most: 1, take: (*Entry).takeDevice},
	{names: "dev-type", least: 1, most: 1, take: (*Entry).takeDeviceType},
	{names: "proto", least: 1, most: 1, take: (*Entry).takeProtocol},
	{names: "local", least: 1, most: 1, take: (*Entry).takeLocal},
	{names: "remote", least: 1, most: 3, take: (*Entry).takeRemote},
	{names: "lport rport port", least: 1, most: 1, take: (*Entry).takePort},
	{names: "nobind http-proxy socks-proxy", most: 4, take: (*Entry).takeUnbound},
	{names: "ifconfig ifconfig-ipv6", least: 2, most: 2, take: (*Entry).takeAddresses},
	{names: "secret", least: 1, most: 2, take: (*Entry).takeSecret},
	{names: "key-direction", least: 1, most: 1, take: (*Entry).takeDirection},
	{names: "cipher", least: 1, most: 1, take: (*Entry).takeCipher},
	{names: "data-ciphers ncp-ciphers", least: 1, most: 1, take: (*Entry).takeDataCiphers},
	{names: "data-ciphers-fallback", least: 1, most: 1, take: (*Entry).takeCipher},
	{names: "keysize", least: 1, most: 1, take: (*Entry).takeKeySize},
	{names: "auth", least: 1, most: 1, take: (*Entry).takeDigest},
	{names: "comp-lzo compress", most: 1, take: (*Entry).takeCompression},
	{names: "fragment", least: 1, most: 2, take: (*Entry).takeFragment},
	{names: "tun-mtu", least: 1, most: 1, take: (*Entry).takeMTU},
	{names: "ping ping-restart ping-exit", least: 1, most: 1, take: (*Entry).takePing},
	{names: "keepalive", least: 2, most: 2, take: (*Entry).takeKeepalive},
	{names: "tls-client tls-server", take: (*Entry).takeRole},
	{names: "ca capath", least: 1, most: 1, take: (*Entry).takeAuthority},
	{names: "pkcs12", least: 1, most: 1, take: (*Entry).takeAuthority},
	{names: "cert", least: 1, most: 1, take: (*Entry).takeCertificate},
	{names: "peer-fingerprint", least: 1, most: 1, take: (*Entry).takeFingerprint},
	{names: "tls-auth", least: 1, most: 2, take: (*Entry).takeWrap},
	{names: "tls-crypt", least: 1, most: 1, take: (*Entry).takeWrap},
	{names: "tls-version-min tls-version-max", least: 1, most: 2, take: (*Entry).takeTLSVersion},
	{names: "tls-cipher", least: 1, most: 1, take: (*Entry).takeSuites},
	{names: "remote-cert-tls ns-cert-type", least: 1, most: 1, take: (*Entry).takePeerUsage},
	{names: "remote-cert-ku remote-cert-eku verify-x509-name tls-remote verify-hash", least: 1, most: 8, take: (*Entry).takePeerName},
	{names: "mode", least: 1, most: 1, take: (*Entry).takeMode},
	{names: "persist-tun", take: (*Entry).takePersistent},

	{
		names:  "client pull auth-user-pass static-challenge pull-filter route-nopull push-peer-info auth-retry allow-pull-fqdn auth-token auth-token-user",
		refuse: "is for the client of a server; the gateway is neither, it is the other end of a tunnel",
		fix:    "meshd openvpn --import with the file of the server, or a point-to-point tunnel: ifconfig with both addresses on the router, and a static key or tls-client",
	},
	{
		names: "server server-bridge server-ipv6 push-remove push-reset push-continuation iroute iroute-ipv6 ifconfig-pool ifconfig-pool-linear ifconfig-pool-persist ifconfig-ipv6-pool ifconfig-push ifconfig-push-constraint ifconfig-ipv6-push " +
			"client-to-client duplicate-cn client-connect client-disconnect client-crresponse client-config-dir ccd-exclusive learn-address max-clients max-routes-per-client stale-routes-check connect-freq connect-freq-initial hash-size bcast-buffers " +
			"auth-user-pass-verify auth-user-pass-optional username-as-common-name client-cert-not-required verify-client-cert auth-gen-token auth-gen-token-secret opt-verify override-username " +
			"vlan-accept vlan-pvid vlan-tagging force-tls-key-material-export disable port-share",
		refuse: "is for a server with many clients; the gateway is the other end of one tunnel",
		fix:    "meshd openvpn --import to replace the server, or a tunnel of its own for the gateway, with ifconfig and both addresses",
	},
	{names: "no-replay no-iv", refuse: "omits the packet ID or IV, which the gateway needs", fix: "remove it on the router"},
	{names: "key-method", least: 1, most: 1, take: (*Entry).takeKeyMethod},
	{names: "tls-crypt-v2 tls-crypt-v2-verify tls-crypt-v2-max-age", refuse: "is not known to the gateway", fix: "tls-crypt with a key for both ends"},
	{names: "link-mtu udp-mtu", refuse: "makes the MTU of the tunnel depend on the cipher", fix: "tun-mtu 1500 in its place"},
	{names: "client-nat", refuse: "applies NAT to packets entering the tunnel", fix: "remove it: sites of a mesh have addresses of their own"},
	{names: "compat-mode", refuse: "changes the defaults of cipher and negotiation", fix: "cipher and auth in its place"},
	{names: "config", refuse: "has more settings in another file", fix: "the text of that file in its place"},
	{names: "gremlin", refuse: "damages packets on purpose", fix: "remove it"},
	{names: "mtu-dynamic key-derivation peer-id protocol-flags inetd foreign-option tls-export-cert", refuse: "is not valid for a point-to-point openvpn", fix: "remove it"},
	{
		names: "help version genkey mktun rmtun test-crypto show-ciphers show-digests show-engines show-tls show-curves show-groups show-gateway show-adapters show-net show-net-up " +
			"show-pkcs11-ids show-valid-subnets",
		refuse: "makes openvpn run that command and exit, without a tunnel", fix: "remove it",
	},

	{names: "inactive session-timeout", warn: "ends the router's openvpn after that time, whatever the gateway does", fix: "remove it"},
	{names: "tls-exit", warn: "ends the router's openvpn when the gateway cannot be reached", fix: "remove it"},
	{names: "remap-usr1", warn: "changes what a restart does; with SIGTERM the router's openvpn exits permanently when the gateway is down for a while", fix: "remove it"},
	{names: "redirect-gateway redirect-private block-ipv6", warn: "sends the router's other traffic into the tunnel; the gateway passes what goes to the mesh and drops the rest", fix: "routes to the prefixes of the mesh instead"},
	{names: "push", warn: "has no effect, because the gateway pulls no options", fix: "the router's networks in the prefixes of the entry"},
	{names: "shaper", warn: "limits what the router sends, in bytes per second"},
	{names: "tls-verify plugin", warn: "may refuse the gateway by rules of its own"},
	{names: "crl-verify", warn: "the gateway's certificate must not be in that list; the gateway itself has none"},
	{names: "tls-ciphersuites tls-groups ecdh-curve tls-cert-profile", warn: "must leave something that the gateway has too: X25519, P-256 or P-384, and the usual suites of TLS 1.2 and 1.3"},
	{names: "replay-window", warn: "is for the router's own receiving; the gateway has 64 packets"},
	{names: "ifconfig-noexec", warn: "leaves the addresses to a script; they are taken as they are written here"},

	// The remaining options concern only the router: its process, its socket, its routes, and its keys and TLS sessions.
	{names: "verb mute log log-append syslog daemon status status-version writepid machine-readable-output errors-to-stderr suppress-timestamps echo parameter mute-replay-warnings memstats " +
		"user group chroot cd nice mlock setcon tmp-dir script-security setenv setenv-safe up down up-delay up-restart down-pre route-up route-pre-down ipchange " +
		"management management-client management-client-auth management-client-group management-client-pf management-client-user management-external-cert management-external-key " +
		"management-forget-disconnect management-hold management-log-cache management-query-passwords management-query-proxy management-query-remote management-signal management-up-down"},
	{names: "persist-key persist-local-ip persist-remote-ip float multihome bind bind-dev mark resolv-retry remote-random remote-random-hostname connect-retry connect-retry-max connect-timeout server-poll-timeout " +
		"preresolve proto-force http-proxy-option http-proxy-override http-proxy-retry http-proxy-timeout http-proxy-user-pass socks-proxy-retry ip-remote-hint remote-ip-hint " +
		"ping-timer-rem explicit-exit-notify fast-io sndbuf rcvbuf socket-flags tcp-nodelay tcp-queue-limit passtos mtu-disc mtu-test mssfix max-packet-size tun-mtu-extra tun-mtu-max txqueuelen disable-dco"},
	{names: "route route-ipv6 route-gateway route-ipv6-gateway route-metric route-delay route-noexec route-method route-table iproute max-routes allow-recursive-routing topology tun-ipv6 ifconfig-nowarn dev-node lladdr " +
		"dhcp-option dns dns-updown dhcp-internal dhcp-pre-release dhcp-release dhcp-renew register-dns rdns-internal block-outside-dns ip-win32 tap-sleep win-sys windows-driver allow-nonadmin pause-exit service msg-channel"},
	{names: "key extra-certs dh askpass auth-nocache engine providers cryptoapicert pkcs11-providers pkcs11-id pkcs11-id-management pkcs11-cert-private pkcs11-pin-cache pkcs11-private-mode pkcs11-protected-authentication " +
		"reneg-sec reneg-bytes reneg-pkts hand-window tran-window tls-timeout single-session replay-persist prng use-prediction-resistance keying-material-exporter x509-track x509-username-field " +
		"compat-names no-name-remapping allow-compression comp-noadapt ncp-disable disable-occ allow-deprecated-insecure-static-crypto ignore-unknown-option"},
}

// inlineOptions are the options with take whose value may be a block ("INLINE FILE SUPPORT" in openvpn(8)).
// The take functions of the other options rely on their arguments.
var inlineOptions = []string{"secret", "ca", "pkcs12", "cert", "tls-auth", "tls-crypt", "peer-fingerprint", "verify-hash"}

// optionRules returns the rules by option name.
var optionRules = sync.OnceValue(func() map[string]*optionRule {
	all := make(map[string]*optionRule)
	for i := range options {
		for name := range strings.FieldsSeq(options[i].names) {
			all[name] = &options[i]
		}
	}
	return all
})

// Report gives the outcome of a setting that has no counterpart in the gateway's entry. refuse and warn are the reasons
// for a message, and fix is the advice in that message. Report refuses the tunnel if refuse is not empty, or else warns
// if warn is not empty. Otherwise it records that the line has no effect.
func (e *Entry) Report(s Option, refuse, warn, fix string) {
	switch {
	case refuse != "":
		e.Refuse(s.Line, fix, "%s %s", s.Source, refuse)
	case warn != "":
		e.Warn(s.Line, fix, "%s: %s", s.Source, warn)
	default:
		e.Pass(s.Line, s.Source)
	}
}

// Apply records one option of the router, or adds a message that says why the option is not imported.
func (e *Entry) Apply(s Option) {
	isOptional := s.Name == "setenv" && len(s.Args) > 1 && s.Args[0] == "opt"
	if isOptional { // "setenv opt NAME" means NAME if OpenVPN knows that option
		s.Name, s.Args = s.Args[1], s.Args[2:]
	}
	rule := optionRules()[s.Name]
	isBlock := s.Inline != ""
	takesFile := slices.Contains(inlineOptions, s.Name)
	switch {
	case rule == nil:
		e.Refuse(s.Line, "compare with the manual of openvpn; remove it if the tunnel works without it",
			"%s: openvpn 2.3 to 2.7 has no option %s", s.Source, imported.Quote(s.Name))
	case rule.take == nil:
		e.Report(s, rule.refuse, rule.warn, rule.fix)
	case isBlock && !takesFile:
		e.Refuse(s.Line, "write the option as one line", "%s cannot be a block, because that option takes no file", imported.Quote(s.Name))
	case !isBlock && (len(s.Args) < rule.least || len(s.Args) > rule.most):
		e.Refuse(s.Line, e.router.CopyFix, "%s has %d values after it; %s", s.Source, len(s.Args), wantsCount(rule))
	default:
		rule.take(e, s)
	}
}

// wantsCount returns the part of a message that says how many arguments an option takes.
func wantsCount(rule *optionRule) string {
	switch {
	case rule.most == 0:
		return "it takes none"
	case rule.least == rule.most:
		return "it takes " + countValues(rule.least)
	}
	return "it takes " + countValues(rule.least) + " to " + countValues(rule.most)
}

// ParseArguments splits a text that a router passes to OpenVPN verbatim into options. Each word with the prefix "--"
// begins an option, and the first option may lack the dashes. problem says why the text cannot be split, or is empty.
func ParseArguments(text string) (list []Option, problem string) {
	words, problem := imported.Split(text)
	for i, w := range words {
		name, dashed := strings.CutPrefix(w, "--")
		if i == 0 || dashed {
			list = append(list, Option{Name: name})
			continue
		}
		last := &list[len(list)-1]
		last.Args = append(last.Args, w)
	}
	return slices.Clip(list), problem
}
