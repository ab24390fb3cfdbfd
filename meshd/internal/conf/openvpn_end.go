package conf

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// This file reads the entries in mode tunnel. Such an entry replaces one end of a point-to-point tunnel in place: its
// settings stay in the OpenVPN file of that end, and the host routes, translates and filters its packets.

// modeTunnel is the mode as the file has it. OpenVPN.Mode becomes the mode that the OpenVPN file selects.
const modeTunnel Mode = "tunnel"

// Original is the OpenVPN file that an entry reads in place.
type Original struct {
	Source serverconf.Source
	File   *serverconf.Server // the content; nil if the file or its keys were refused, or were not read
	Fault  string             // why the entry cannot run
}

// Original returns the file of a server or of a tunnel's end that meshd replaces in place, and nil for other entries.
func (o *OpenVPN) Original() *Original {
	if o.InPlace() {
		return &o.Server.Original
	}
	return o.End
}

// namesTunnelFile reports whether the mapping of an entry is in mode tunnel.
func namesTunnelFile(n *yaml.Node) bool {
	mode := valueOf(n, "mode")
	return mode != nil && mode.Value == string(modeTunnel)
}

// tunnelEnd reads an entry in mode tunnel. Unless p.files is noFiles, it also reads the OpenVPN file and its keys.
func (p *parser) tunnelEnd(a *attachment, n *yaml.Node) {
	a.End = &Original{Source: serverconf.Source{Version: serverconf.DefaultVersion, Tunnel: true}}
	const wantFile = `"config:" with the OpenVPN file of this end`
	config := yamldoc.Required("config", wantFile, p.Path(&a.End.Source.File))
	p.Mapping(n, a.path, "the keys of an attachment",
		p.nameKey(a),
		yamldoc.Required("mode", `"mode: tunnel"`, yamldoc.Word(&p.Reader, &a.Mode, modeTunnel)),
		yamldoc.Optional("device", p.interfaceName(&a.Device)),
		yamldoc.Optional("prefixes", resultOf(p.attachedPrefixes)(&a.Prefixes)),
		p.priorityKey(a),
		yamldoc.Required("tunnel", `"tunnel:" with `+wantFile, func(n *yaml.Node, field string) {
			p.Mapping(n, field, `"config:" below it`, append([]yamldoc.Key{config}, p.sourceKeys(&a.End.Source)...)...)
		}),
	)
	p.readOriginal(a, "tunnel.config")
}

// takeEnd fills the fields of an entry that only the end of a tunnel has.
func (o *OpenVPN) takeEnd(f *serverconf.Server) {
	t := f.Tunnel
	o.Remote = t.Remote
	o.Float = t.Float
	o.ExitNotify = t.ExitNotify
	o.NoExitNotify = !t.ExitNotify
	const never = -time.Second
	o.Ping = cmp.Or(f.Ping, never)
	o.PingRestart = cmp.Or(f.PingRestart, never)
	o.TLS.PeerFingerprints = t.Fingerprints
	switch {
	case t.Static:
		o.Mode = ModeStatic
		o.KeyDirection = t.Direction
		o.TLS = nil
	case t.Role == openvpn.TLSServer:
		o.Mode = ModeTLSServer
	default:
		o.Mode = ModeTLSClient
	}
}

// completeEnd adds the settings with which an endpoint behaves like the OpenVPN process that ran the file.
func (o *OpenVPN) completeEnd(c *openvpn.Config) {
	f := o.End.File
	if f.Interface.Peer.IsValid() {
		c.Address = f.Local()[0]
		c.PeerAddress = f.Interface.Peer
	}
	c.IPv6 = f.Local()[len(f.Local())-1].Is6()
	c.InPlace = &openvpn.InPlace{
		AnyPort: f.Listen.Port() == 0, MSSFix: f.MSSFix, OverIPv4: f.IPv4Only,
		TLS: f.TLSLimits, CRLs: o.currentCRLs, Verify: f.Verify, Push: f.Tunnel.Push,
	}
}

// currentCRLs is ReadCRLs for a handshake. As in OpenVPN, an expired CRL refuses the peer.
func (o *OpenVPN) currentCRLs() ([]*x509.RevocationList, error) {
	lists, err := o.ReadCRLs()
	for _, list := range lists {
		if !list.NextUpdate.IsZero() && time.Now().After(list.NextUpdate) {
			return nil, fmt.Errorf("the CRL of %q has expired", list.Issuer)
		}
	}
	return lists, err
}
