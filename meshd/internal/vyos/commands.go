package vyos

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/tunnelconf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// The administrative distances of the static routes of two tunnels. 1 is the default of VyOS. The standby's distance is
// still lower than that of every routing protocol.
const (
	preferredDistance = 1
	standbyDistance   = 10
)

// The paths and names that the commands use on the router. An upgrade of the image keeps the files below /config.
const (
	scriptPath = "/config/scripts/meshd-check"
	authDir    = "/config/auth/"
	taskName   = "meshd-check"
	bfdProfile = "meshd"
)

// descriptionPrefix stands before the name of the attachment in the
// description of its interface, where Import finds it again.
const descriptionPrefix = "meshd "

// Commands returns the commands that set up the router's end of each tunnel, and the routes to the mesh. The operator
// pastes them in the router's configuration mode, and comments in the text explain the manual steps. A router with two
// tunnels also gets a scheduled task for the check script, unless BFD is set. The error is an inputerr.List.
func (r *Router) Commands() (string, error) {
	if found := r.validate(); len(found) > 0 {
		return "", found
	}
	p := &printer{router: r}
	p.note("VyOS %v, the router's end of %s.", r.Version, r.names())
	p.note("To be pasted in configuration mode (configure); then: compare, commit-confirm 10, confirm, save.")
	for i := range r.Tunnels {
		p.tunnel(i)
	}
	p.routes()
	if len(r.Tunnels) > 1 && !r.BFD {
		p.task()
	}
	p.hints()
	return p.out.String(), nil
}

func (r *Router) names() string {
	words := make([]string, len(r.Tunnels))
	for i, t := range r.Tunnels {
		words[i] = t.Name
	}
	return strings.Join(words, " and ")
}

// printer writes commands.
type printer struct {
	router *Router
	out    strings.Builder
}

func (p *printer) note(format string, args ...any) { fmt.Fprintf(&p.out, "# "+format+"\n", args...) }

// heading writes a comment after an empty line.
func (p *printer) heading(format string, args ...any) {
	p.out.WriteByte('\n')
	p.note(format, args...)
}

// set writes the command "set PATH VALUE". It quotes the value as the router does, and omits an empty value.
func (p *printer) set(path, value string) {
	if value == "" {
		fmt.Fprintf(&p.out, "set %s\n", path)
		return
	}
	fmt.Fprintf(&p.out, "set %s %s\n", path, textfmt.ShellQuote(value))
}

// tunnel writes the keys and the interface of tunnel i.
func (p *printer) tunnel(i int) {
	t := &p.router.Tunnels[i]
	base := "interfaces openvpn " + t.Interface
	p.heading("%s: %s", t.Name, p.summary(t))
	p.keys(t)
	p.set(base+" description", descriptionPrefix+t.Name)
	p.set(base+" mode", "site-to-site")
	p.transport(i, base)
	p.set(base+" persistent-tunnel", "")
	// Each pair is the router's and the gateway's address of one family.
	for _, pair := range [][2]netip.Addr{{t.Tunnel.Peer, t.Tunnel.Local}, {t.Tunnel.Peer6, t.Tunnel.Local6}} {
		if pair[0].IsValid() {
			p.set(fmt.Sprintf("%s local-address %v", base, pair[0]), "")
			p.set(base+" remote-address", pair[1].String())
		}
	}
	p.encryption(t, base)
	if t.Mode != conf.ModeStatic {
		p.tls(t, base)
	}
	p.set(base+" keep-alive interval", fmt.Sprint(int(t.Ping.Seconds())))
	p.set(base+" keep-alive failure-count", fmt.Sprint(t.failureCount(p.router.Version)))
	p.options(t, base)
}

// summary describes a tunnel's mode and gateway, for its heading.
func (p *printer) summary(t *Tunnel) string {
	kind := map[conf.Mode]string{conf.ModeStatic: "static key", conf.ModeTLSServer: "TLS, the router is client", conf.ModeTLSClient: "TLS, the router is server"}[t.Mode]
	where := "gateway " + t.Gateway
	if t.Gateway == "" {
		where = "the gateway connects"
	}
	return kind + ", " + where
}

// transport writes the protocol, the ports and the gateway's address of tunnel i. base is the path of the interface.
// t.Transport describes the gateway, so the router takes the opposite TCP role: it is active if the gateway listens.
func (p *printer) transport(i int, base string) {
	t := &p.router.Tunnels[i]
	port, remotePort := p.router.localPort(i), t.Listen.Port()
	protocol := "udp"
	switch t.Transport {
	case openvpn.TCPListen:
		protocol = "tcp-active"
	case openvpn.TCPConnect:
		protocol, remotePort = "tcp-passive", 0 // the gateway connects from any free port
	}
	p.set(base+" protocol", protocol)
	if port != 0 {
		p.set(base+" local-port", fmt.Sprint(port))
	}
	if t.Transport == openvpn.TCPConnect {
		return // the router accepts a connection from any address, and the key authenticates the gateway
	}
	p.set(base+" remote-host", t.Gateway)
	p.set(base+" remote-port", fmt.Sprint(remotePort))
}

// encryption writes the cipher and the digest. The path of the cipher's setting differs between the versions.
// With TLS, VyOS 1.5 negotiates the cipher, and takes the configured cipher only as a fallback.
func (p *printer) encryption(t *Tunnel, base string) {
	v := p.router.Version
	word, _, _ := cipherWord(v, t.Cipher) // validate has reported any problem; word is empty if no cipher is to be set
	node := base + " encryption cipher"
	switch {
	case v == V12:
		node = base + " encryption"
	case v == V15 && t.Mode != conf.ModeStatic:
		node = base + " encryption data-ciphers-fallback"
		if t.Cipher == "" { // VyOS 1.5 needs a fallback even if the gateway has none
			word = "aes256gcm"
		}
		p.note("Builds of 1.5 before February 2026 may not know the next line; they do without it.")
	}
	switch {
	case t.Mode == conf.ModeStatic && word == "":
		p.note("No cipher: that is BF-CBC. \"encryption cipher bf128\" would keep OpenVPN of 1.4 from starting.")
	case word != "":
		p.set(node, word)
	}
	digest, _, _ := digestWord(v, t.Auth) // validate has reported any problem
	p.set(base+" hash", digest)
}

// options writes the compression, and the options of OpenVPN for which VyOS has no command. VyOS puts each openvpn-option
// at the end of OpenVPN's command line, where it overrides the other settings.
func (p *printer) options(t *Tunnel, base string) {
	if p.router.Version == V15 {
		p.note("Builds of 1.5 differ in whether failure-count is seconds or a number of pings; this is in seconds for all.")
		p.set(base+" openvpn-option", fmt.Sprintf("--ping-restart %d", int(t.PingRestart.Seconds())))
	}
	if p.router.Version == V15 && t.Mode == conf.ModeStatic {
		p.note("OpenVPN 2.7, in builds of 1.5 since September 2026, starts with a static key only if told so; 2.6 passes over the next line.")
		p.set(base+" openvpn-option", "--setenv opt allow-deprecated-insecure-static-crypto")
	}
	if p.router.Version == V12 && t.Mode != conf.ModeStatic {
		p.note("OpenVPN 2.3, which a router of 1.2 may have, does not go beyond TLS 1.0 without the next line.")
		p.set(base+" openvpn-option", "--tls-version-min 1.2")
	}
	switch t.Compression {
	case openvpn.FramingLZO:
		p.set(base+" use-lzo-compression", "")
	case openvpn.FramingNone: // the default needs no command
	default:
		p.set(base+" openvpn-option", fmt.Sprintf("--compress %v", t.Compression))
	}
	if t.Fragment > 0 {
		p.set(base+" openvpn-option", fmt.Sprintf("--fragment %d", t.Fragment))
	}
	if t.Tunnel.MTU != tunnelconf.DefaultMTU {
		p.set(base+" openvpn-option", fmt.Sprintf("--tun-mtu %d", t.Tunnel.MTU))
	}
}
