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

// Distances of the static routes of two tunnels. 1 is what VyOS has without
// one; the other is below every routing protocol's.
const (
	preferredDistance = 1
	standbyDistance   = 10
)

// Where the check script and key files are on the router. What is below
// /config survives an update of the image.
const (
	scriptPath = "/config/scripts/meshd-check"
	authDir    = "/config/auth/"
	taskName   = "meshd-check"
	bfdProfile = "meshd"
)

// descriptionPrefix stands before the name of the attachment in the
// description of its interface, where Import finds it again.
const descriptionPrefix = "meshd "

// Commands are the commands for the router's configuration mode, with
// comments. A router with two tunnels gets the task for the check script too,
// unless BFD is set. The error is an inputerr.List.
func (r *Router) Commands() (string, error) {
	if found := r.validate(); len(found) > 0 {
		return "", found
	}
	p := &printer{r: r}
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
	return p.b.String(), nil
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
	r *Router
	b strings.Builder
}

func (p *printer) note(format string, args ...any) { fmt.Fprintf(&p.b, "# "+format+"\n", args...) }

func (p *printer) head(format string, args ...any) {
	p.b.WriteByte('\n')
	p.note(format, args...)
}

// set writes a command; the last word is a value and quoted as the router
// itself does, unless it is empty.
func (p *printer) set(path, value string) {
	if value == "" {
		fmt.Fprintf(&p.b, "set %s\n", path)
		return
	}
	fmt.Fprintf(&p.b, "set %s %s\n", path, textfmt.ShellQuote(value))
}

// tunnel writes the interface.
func (p *printer) tunnel(i int) {
	t := &p.r.Tunnels[i]
	base := "interfaces openvpn " + t.Interface
	p.head("%s: %s", t.Name, p.what(t))
	p.keys(t)
	p.set(base+" description", descriptionPrefix+t.Name)
	p.set(base+" mode", "site-to-site")
	p.transport(i, base)
	p.set(base+" persistent-tunnel", "")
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
	p.set(base+" keep-alive failure-count", fmt.Sprint(t.failureCount(p.r.Version)))
	p.options(t, base)
}

func (p *printer) what(t *Tunnel) string {
	kind := map[conf.Mode]string{conf.ModeStatic: "static key", conf.ModeTLSServer: "TLS, the router is client", conf.ModeTLSClient: "TLS, the router is server"}[t.Mode]
	where := "gateway " + t.Gateway
	if t.Gateway == "" {
		where = "the gateway connects"
	}
	return kind + ", " + where
}

func (p *printer) transport(i int, base string) {
	t := &p.r.Tunnels[i]
	port, remotePort := p.r.localPort(i), t.Listen.Port()
	protocol := "udp"
	switch t.Transport {
	case openvpn.TCPListen:
		protocol = "tcp-active"
	case openvpn.TCPConnect:
		protocol, remotePort = "tcp-passive", 0 // the gateway's port is a free one
	}
	p.set(base+" protocol", protocol)
	if port != 0 {
		p.set(base+" local-port", fmt.Sprint(port))
	}
	if t.Transport == openvpn.TCPConnect {
		return // every source may connect; the key decides
	}
	p.set(base+" remote-host", t.Gateway)
	p.set(base+" remote-port", fmt.Sprint(remotePort))
}

// encryption writes cipher and digest. Their places differ most between the
// versions.
func (p *printer) encryption(t *Tunnel, base string) {
	v := p.r.Version
	word, _, _ := cipherWord(v, t.Cipher) // validated
	node := base + " encryption cipher"
	switch {
	case v == V12:
		node = base + " encryption"
	case v == V15 && t.Mode != conf.ModeStatic:
		node = base + " encryption data-ciphers-fallback"
		if t.Cipher == "" {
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
	digest, _, _ := digestWord(v, t.Auth)
	p.set(base+" hash", digest)
}

// options writes what has no command of its own. VyOS puts it at the end of
// openvpn's command line, where it wins over the rest.
func (p *printer) options(t *Tunnel, base string) {
	if p.r.Version == V15 {
		p.note("Builds of 1.5 differ in whether failure-count is seconds or a number of pings; this is in seconds for all.")
		p.set(base+" openvpn-option", fmt.Sprintf("--ping-restart %d", int(t.PingRestart.Seconds())))
	}
	if p.r.Version == V15 && t.Mode == conf.ModeStatic {
		p.note("OpenVPN 2.7, in builds of 1.5 since September 2026, starts with a static key only if told so; 2.6 passes over the next line.")
		p.set(base+" openvpn-option", "--setenv opt allow-deprecated-insecure-static-crypto")
	}
	if p.r.Version == V12 && t.Mode != conf.ModeStatic {
		p.note("OpenVPN 2.3, which a router of 1.2 may have, does not go beyond TLS 1.0 without the next line.")
		p.set(base+" openvpn-option", "--tls-version-min 1.2")
	}
	switch t.Compression {
	case openvpn.FramingLZO:
		p.set(base+" use-lzo-compression", "")
	case openvpn.FramingNone:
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
