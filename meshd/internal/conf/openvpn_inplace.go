package conf

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// This file reads the entries of a "server in place": an OpenVPN server whose settings stay in its server.conf, which the
// key server.config names. The result is the same type OpenVPN as for a server whose settings are in meshd.yaml.
//
// Such a server has two lists of prefixes. Routed are the networks of its server.conf, which the host routes to the
// server. OpenVPN.Prefixes are the networks that the gateway also announces to other sites. Prefixes come from the key
// prefixes or, if that key is missing and meshRoutes is set, from Routed. announceInPlace may add more.

// InPlace reports whether the entry names a server.conf. Such a server behaves like OpenVPN, and needs no grant.
func (o *OpenVPN) InPlace() bool { return o.Server != nil && o.Server.Source.File != "" }

// JoinsMesh reports whether the clients of a server get the routes of the mesh.
func (o *OpenVPN) JoinsMesh() bool { return o.Server.MeshRoutes && len(o.Prefixes) > 0 }

// Routed returns the prefixes that the host routes to an entry in place, whether or not they are announced.
func (o *OpenVPN) Routed() []netip.Prefix {
	original := o.Original()
	if original == nil || original.File == nil {
		return nil
	}
	isTooWide := func(p netip.Prefix) bool { // no certificate can grant such a prefix
		if p.Addr().Is6() {
			return p.Bits() < 16
		}
		return p.Bits() < 8
	}
	return Outermost(slices.DeleteFunc(original.File.Prefixes(), isTooWide))
}

// MeshRoutes returns the routes of the mesh that a server pushes to its clients. known are all prefixes of the mesh.
func (o *OpenVPN) MeshRoutes(known []netip.Prefix) []netip.Prefix {
	if !o.JoinsMesh() {
		return nil
	}
	own := append(o.Routed(), o.Prefixes...)
	isLeftOut := func(p netip.Prefix) bool { return !o.Server.OwnRoutes && Covers(own, p) }
	return Outermost(slices.DeleteFunc(slices.Clone(known), isLeftOut))
}

// namesServerFile reports whether the mapping of an entry has the key server.config.
func namesServerFile(n *yaml.Node) bool {
	server := valueOf(n, "server")
	return server != nil && valueOf(server, "config") != nil
}

// inPlace reads an entry that names a server.conf. Unless p.files is noFiles, it also reads the server.conf and its keys.
func (p *parser) inPlace(a *attachment, n *yaml.Node) {
	s := &Server{Original: Original{Source: serverconf.Source{Version: serverconf.DefaultVersion}}}
	a.Server = s
	p.Mapping(n, a.path, "the keys of an attachment",
		p.nameKey(a),
		yamldoc.Required("mode", `"mode: server"`, yamldoc.Word(&p.Reader, &a.Mode, ModeServer)),
		yamldoc.Optional("device", p.interfaceName(&a.Device)),
		yamldoc.Optional("prefixes", resultOf(p.attachedPrefixes)(&a.Prefixes)),
		p.priorityKey(a),
		yamldoc.Optional("server", func(n *yaml.Node, field string) {
			keys := append([]yamldoc.Key{yamldoc.Optional("config", p.Path(&s.Source.File))}, p.sourceKeys(&s.Source)...)
			p.Mapping(n, field, `"config:" below it`, append(keys,
				yamldoc.Optional("meshRoutes", p.Bool(&s.MeshRoutes)),
				yamldoc.Optional("reconnectForRoutes", p.Bool(&s.ReconnectForRoutes)),
			)...)
		}),
	)
	p.readOriginal(a, "server.config")
	if s.MeshRoutes && a.Prefixes == nil {
		a.Prefixes = a.Routed()
	}
}

// sourceKeys declares the keys that say how OpenVPN was started with its file.
func (p *parser) sourceKeys(s *serverconf.Source) []yamldoc.Key {
	versions := []serverconf.Version{serverconf.V24, serverconf.V25, serverconf.V26, serverconf.V27}
	return []yamldoc.Key{
		yamldoc.Optional("version", yamldoc.Choice(&p.Reader, &s.Version, serverconf.Version.String, versions...)),
		yamldoc.Optional("optionsBefore", p.optionLines(&s.Before)),
		yamldoc.Optional("optionsAfter", p.optionLines(&s.After)),
	}
}

// readOriginal reads the OpenVPN file that a key of the entry names, and the keys that the file names.
func (p *parser) readOriginal(a *attachment, key string) {
	s := a.Original()
	if s == nil || p.Broken(a.path) || p.files == noFiles {
		return
	}
	s.Source.File, _ = filepath.Abs(s.Source.File) // without a working directory, the file is not found
	report := serverconf.Read(s.Source)
	refusals := a.TakeServerFile(report)
	if p.files == allFiles && len(refusals) == 0 {
		refusals, _ = a.CheckServerFiles()
	}
	// With allFiles, a refusal is a fault of the whole configuration. With keyFiles, a refusal stops only this server.
	for _, refusal := range refusals {
		text := refusal.Error()
		if refusal.Fix != "" {
			text += "; fix: " + refusal.Fix
		}
		if p.files == allFiles {
			p.Fault(a.at(key), text, "")
		}
		s.Fault = cmp.Or(s.Fault, text)
	}
}

// optionLines reads a list of lines in the syntax of a server.conf.
func (p *parser) optionLines(out *[]string) yamldoc.Read {
	const want = `a line of an OpenVPN file, such as "crl-verify crl.pem"`
	return func(n *yaml.Node, field string) {
		p.List(n, field, "a list, each item "+want, maxPushOptions, func(n *yaml.Node, field string) {
			line, _ := p.Scalar(n, field, want)
			*out = append(*out, line)
		})
	}
}

// TakeServerFile fills an entry from report, the parsed server.conf, and reads the keys that the server.conf names.
// The caller must have set the Source of o.Original(). Each refusal is a reason why the server cannot run.
func (o *OpenVPN) TakeServerFile(report serverconf.Report) (refusals inputerr.List) {
	f := report.Server
	if f == nil {
		return report.Refusals
	}
	o.Keys, refusals = readInPlaceKeys(report.Keys)
	if len(refusals) == 0 {
		o.take(f)
	}
	return refusals
}

// take converts the options of an OpenVPN file to the fields of an entry.
func (o *OpenVPN) take(f *serverconf.Server) {
	o.Transport = f.Transport
	o.Listen = f.Listen
	o.Device = cmp.Or(o.Device, f.Device)
	o.Tunnel.MTU = f.MTU
	o.Cipher = f.Fallback
	o.DataCiphers = f.Ciphers
	o.Auth = f.Digest
	o.Compression = f.Framing
	o.Fragment = f.Fragment
	o.Renegotiate = f.Renegotiate
	o.TLS = &TLS{
		Wrap: f.Wrap, WrapDirection: f.WrapDirection, MinVersion: f.MinTLS, MaxVersion: f.MaxTLS,
		HandshakeTimeout: f.HandshakeTimeout, PeerUsage: f.RemoteCertTLS, Epochs: f.Version >= serverconf.V27,
	}
	o.Original().File = f
	if o.End != nil {
		o.takeEnd(f)
	} else {
		o.Server.take(f)
	}
}

// take converts the options of a server.conf to the description of the server.
func (s *Server) take(f *serverconf.Server) {
	s.Pool = f.Pool
	s.Local = f.Local()
	s.RemoteCertTLS = f.RemoteCertTLS
	s.DuplicateCN = f.DuplicateCN
	s.MaxClients = f.MaxClients
	s.Settings.ClientToClient = f.ClientToClient
	s.HostTunnel = &f.Interface
	s.ReconnectOnJoin = true
	s.Imitated = f
	s.CRL = f.CRL
	s.InlineCRL = f.InlineCRL
	s.StrictCRL = true
	s.PoolFile = f.Leases
	s.StatusFile = f.Status
}

// CheckServerFiles checks the files that a server in place reads while it runs: the clients' files, the CRLs and the leases.
func (o *OpenVPN) CheckServerFiles() (refusals, warnings inputerr.List) {
	file := o.Original().File
	clients := file.ReadClients()
	refusals = clients.Refusals
	if _, err := o.ReadCRLs(); err != nil {
		refusals = append(refusals, inputerr.Error{Problem: "crl-verify: " + err.Error(), Fix: "make the CRL with easyrsa gen-crl"})
	}
	if _, err := file.Leases.Read(); err != nil {
		refusals = append(refusals, inputerr.Error{Problem: "ifconfig-pool-persist: " + err.Error()})
	}
	return refusals, clients.Warnings
}

// readInPlaceKeys reads the keys and certificates of a server.conf. options maps a name such as "ca" to its option, which
// has either a path or the content inline. As OpenVPN does, readInPlaceKeys accepts key files that other users can read.
func readInPlaceKeys(options map[string]serverconf.Option) (k Keys, refusals inputerr.List) {
	refuse := func(name, problem, want string) {
		refusals = append(refusals, options[name].Message(problem, "name "+want))
	}
	texts := make(map[string][]byte)
	var all bytes.Buffer // the input of Keys.sum
	for _, name := range serverconf.KeyOptions {
		o, found := options[name]
		if !found {
			continue
		}
		text := pemLines([]byte(o.Inline))
		if o.Inline == "" {
			var problem string
			text, problem, _ = readFile(o.Args[0], anyFileMode)
			if problem != "" {
				refuse(name, o.Args[0]+": "+problem, "a readable file in PEM form")
			}
		}
		texts[name] = text
		fmt.Fprintf(&all, "%s %d\n%s", name, len(text), text)
	}
	if len(refusals) > 0 {
		return k, refusals
	}
	k.sum = sha256.Sum256(all.Bytes())
	if text, isStatic := texts["secret"]; isStatic {
		var err error
		if k.Static, err = openvpn.ParseStaticKey(text); err != nil {
			refuse("secret", err.Error(), "the file that openvpn --genkey makes")
		}
		return k, refusals
	}
	if isEncrypted(texts["key"]) {
		refuse("key", errEncrypted.Error(), "an unencrypted copy: openssl pkey -in KEY -out NEW")
	} else if err := k.setCertificate(slices.Concat(texts["cert"], texts["extra-certs"]), texts["key"]); err != nil {
		refuse("cert", err.Error(), wantKeyPair)
	}
	if text, hasCA := texts["ca"]; hasCA { // a tunnel may have only fingerprints
		if err := k.setAuthorities(text); err != nil {
			refuse("ca", err.Error(), "certificates in PEM form")
		}
	}
	for name, text := range texts {
		var err error
		if name == "tls-crypt-v2" {
			k.CryptV2, err = openvpn.ParseCryptV2Key(text)
		} else if strings.HasPrefix(name, "tls-") { // tls-auth or tls-crypt
			k.Wrap, err = openvpn.ParseStaticKey(text)
		}
		if err != nil {
			refuse(name, err.Error(), "the file that openvpn --genkey makes")
		}
	}
	if err := k.completeChain(); err != nil {
		refuse("cert", err.Error(), "certificates with SHA-256 signatures, or "+serverconf.RunBeside)
	}
	return k, refusals
}

// announceInPlace adds to a.Prefixes each prefix of the key announce that lies within a.Routed(). a is an entry in place.
func announceInPlace(c *Config, a *attachment) {
	for _, r := range c.Routes {
		if Covers(a.Routed(), r.Prefix) && !Covers(a.Prefixes, r.Prefix) {
			a.Prefixes = Outermost(append(a.Prefixes, r.Prefix))
		}
	}
}
