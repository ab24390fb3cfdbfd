package conf

import (
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// This file converts a checked entry of the list openvpn to the types of package openvpn, which runs the protocol.

// Endpoint converts o to the configuration of package openvpn. The caller adds Device, Times and Logger.
// Endpoint needs the Keys that Load has read.
func (o *OpenVPN) Endpoint() openvpn.Config {
	c := openvpn.Config{
		Name:        o.Name,
		Transport:   o.Transport,
		Local:       o.Listen,
		Remote:      o.Remote,
		Float:       o.Float,
		Digest:      o.Auth,
		Insecure:    o.Cipher == openvpn.CipherNone || o.Auth == openvpn.DigestNone,
		Framing:     o.Compression,
		Fragment:    o.Fragment,
		MTU:         o.Tunnel.MTU,
		Address:     o.Tunnel.Local,
		PeerAddress: o.Tunnel.Peer,
		IPv6:        o.Tunnel.Local6.IsValid(),
		Ping:        o.Ping,
		PingRestart: o.PingRestart,
		ExitNotify:  o.ExitNotify,
	}
	if o.Mode == ModeStatic {
		c.Static = &openvpn.Static{Key: o.Keys.Static, Direction: o.KeyDirection, Cipher: o.Cipher}
	} else {
		o.addTLS(&c)
	}
	if o.End != nil {
		o.completeEnd(&c)
	}
	return c
}

func (o *OpenVPN) addTLS(c *openvpn.Config) {
	// The TLS modes notify by default. The notification goes only to a peer that has offered cc-exit, as OpenVPN 2.6 and
	// later do. Such a peer restarts and does not exit.
	c.ExitNotify = !o.NoExitNotify
	c.TLS = o.endpointTLS()
	for _, cipher := range o.DataCiphers {
		c.Insecure = c.Insecure || cipher == openvpn.CipherNone
	}
}

// endpointTLS returns the TLS settings of o, for both Endpoint and ServerConfig.
func (o *OpenVPN) endpointTLS() *openvpn.TLS {
	t := &openvpn.TLS{
		Certificate:      o.Keys.Certificate,
		CAs:              o.Keys.CAs,
		Fingerprints:     o.TLS.PeerFingerprints,
		PeerUsage:        o.TLS.CA != "" || o.TLS.PeerUsage,
		MinVersion:       o.TLS.MinVersion,
		MaxVersion:       o.TLS.MaxVersion,
		Epochs:           o.TLS.Epochs,
		HandshakeTimeout: o.TLS.HandshakeTimeout,
		Wrap:             o.TLS.Wrap,
		WrapKey:          o.Keys.Wrap,
		WrapDirection:    o.TLS.WrapDirection,
		Ciphers:          o.DataCiphers,
		Fallback:         o.Cipher,
		RenegInterval:    o.Renegotiate,
	}
	if o.Mode == ModeTLSServer {
		t.Role = openvpn.TLSServer
	}
	if o.Renegotiate == 0 {
		t.RenegInterval = -time.Second // never
	}
	// A subject that is only CN=NAME is compared with the peer's common name, and any other with the whole subject.
	if name, ok := strings.CutPrefix(o.TLS.Subject, "CN="); ok && !strings.ContainsAny(name, ",+=\\") {
		t.PeerName = name
	} else {
		t.PeerSubject = o.TLS.Subject
	}
	return t
}

// ServerConfig converts an entry in mode server to the configuration of package openvpn. It needs the Keys that Load has
// read. The result has no device, leases and settings.
func (o *OpenVPN) ServerConfig() openvpn.ServerConfig {
	t := o.endpointTLS()
	t.PeerUsage = o.Server.RemoteCertTLS
	c := openvpn.ServerConfig{
		Transport: o.Transport, Local: o.Listen, TLS: *t, CryptV2Key: o.Keys.CryptV2,
		Digest: o.Auth, Framing: o.Compression, Fragment: o.Fragment, MTU: o.Tunnel.MTU, Ping: o.Ping, PingRestart: o.PingRestart,
		Pool: o.Server.Pool, DuplicateCN: o.Server.DuplicateCN, MaxClients: o.Server.MaxClients,
	}
	if f := o.Server.Imitated; f != nil {
		c.Replacement = replacement(f)
	}
	return c
}

// replacement returns the settings with which meshd's server behaves like the OpenVPN process that ran the server.conf f.
// The result has no leases.
func replacement(f *serverconf.Server) *openvpn.Replacement {
	return &openvpn.Replacement{
		Client: f.Client, Verify: f.Verify, Local: f.Local()[0], Ping: f.Ping, PingRestart: f.PingRestart, MSSFix: f.MSSFix,
		FixedLeases: f.Leases.Fixed, IPv4Only: f.IPv4Only, NoProtocolFlags: f.Version < serverconf.V26, NoCipherPush: f.NoCipherPush,
		BorrowAddress6: f.Version >= serverconf.V25, TLS: f.TLSLimits,
	}
}
