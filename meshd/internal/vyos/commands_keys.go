package vyos

import (
	"bytes"
	"crypto/tls"
	"encoding/pem"
	"fmt"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// routerUsage returns the certificate type that the router's TLS role needs. t.Mode is the role of the gateway.
func (t *Tunnel) routerUsage() string {
	if t.Mode == conf.ModeTLSClient {
		return "server"
	}
	return "client"
}

// objectName returns the name of one of the tunnel's keys or certificates on the router, as a pki object or as a file.
func (t *Tunnel) objectName(suffix string) string { return "meshd-" + t.Interface + suffix }

// keys writes the commands that install the static key or the tls-crypt key on the router. A key is printed only if
// Secrets has it.
func (p *printer) keys(t *Tunnel) {
	if t.Mode == conf.ModeStatic {
		var key openvpn.StaticKey
		if t.Secrets != nil {
			key = t.Secrets.Static
		}
		p.sharedKey(t, key, t.Key, "")
		base := "interfaces openvpn " + t.Interface
		if p.router.Version.hasPKI() {
			p.set(base+" shared-secret-key", t.objectName(""))
		} else {
			p.set(base+" shared-secret-key-file", authDir+t.objectName(".key"))
		}
	}
	if t.TLS != nil && t.TLS.Wrap == openvpn.WrapCrypt {
		var key openvpn.StaticKey
		if t.Secrets != nil {
			key = t.Secrets.Wrap
		}
		p.sharedKey(t, key, t.TLS.WrapKey, "-crypt")
	}
}

// sharedKey installs one key: in the section pki, or in a file before VyOS 1.4. If key is zero, sharedKey writes comments
// that say how to copy the key from the gateway's file at path. suffix is the end of the key's name on the router.
func (p *printer) sharedKey(t *Tunnel, key openvpn.StaticKey, path, suffix string) {
	name := t.objectName(suffix)
	switch {
	case p.router.Version.hasPKI() && key.IsZero():
		p.note("The key is not shown. --show-key prints it in the next command, in place of KEY; the gateway has it in %s.", path)
		p.note("set pki openvpn shared-secret %s key 'KEY'", name)
		p.set("pki openvpn shared-secret "+name+" version", "1")
	case p.router.Version.hasPKI():
		p.set("pki openvpn shared-secret "+name+" key", hexDigits(key))
		p.set("pki openvpn shared-secret "+name+" version", "1")
	case key.IsZero():
		p.note("The key is not shown. Copy %s of the gateway to the router as %s%s.key:", path, authDir, name)
		p.note("  scp %s vyos@ROUTER:/tmp/%s.key", path, name)
		p.note("  sudo install -m 600 /tmp/%s.key %s%s.key && rm /tmp/%s.key    (on the router)", name, authDir, name, name)
	default:
		p.note("The next command writes the key to %s%s.key.", authDir, name)
		fmt.Fprintf(&p.out, "sudo sh -c 'umask 077; cat >%s%s.key' <<'END'\n%sEND\n", authDir, name, key.Encode())
	}
}

// hexDigits returns the 512 hexadecimal digits of a key in one line, without the comments and the BEGIN and END lines.
func hexDigits(key openvpn.StaticKey) string {
	var b strings.Builder
	for line := range strings.Lines(string(key.Encode())) {
		if line = strings.TrimSpace(line); line != "" && !strings.ContainsAny(line[:1], "-#") {
			b.WriteString(line)
		}
	}
	return b.String()
}

// tls writes the router's TLS role and its certificates. base is the path of the interface.
// VyOS calls the TLS client "active" and the TLS server "passive". t.Mode is the role of the gateway.
func (p *printer) tls(t *Tunnel, base string) {
	role := "active"
	if t.Mode == conf.ModeTLSClient {
		role = "passive"
	}
	p.set(base+" tls role", role)
	if p.router.Version.hasPKI() {
		p.tlsObjects(t, base)
	} else {
		p.tlsFiles(t, base, role)
	}
}

// tlsObjects writes the TLS settings of VyOS 1.4 and later, which keep certificates in the section pki.
// The router verifies the gateway against the CA if the tunnel has a CA, and otherwise by the certificate's fingerprint.
// The operator creates the router's own certificate, so tlsObjects only writes comments on how to do that.
func (p *printer) tlsObjects(t *Tunnel, base string) {
	name := t.objectName("")
	p.note("The router's certificate. If it has none yet (private key of type ec, not encrypted):")
	if t.TLS.CA != "" {
		p.note("  The certificate type must be %s, which is not what the command offers first (this end looks at it).", t.routerUsage())
		p.note("  run generate pki certificate sign CA install %s    (or import one that the gateway's CA signed)", name)
	} else {
		p.note("  run generate pki certificate self-signed install %s", name)
	}
	if len(t.TLS.PeerFingerprints) > 0 {
		p.note("The gateway knows it by its fingerprint (peerFingerprints: in meshd.yaml):")
		p.note("  run show pki certificate %s fingerprint sha256", name)
	}
	p.set(base+" tls certificate", name)
	if t.TLS.CA != "" {
		p.authority(t, name+"-ca")
		p.set(base+" tls ca-certificate", name+"-ca")
	} else {
		p.fingerprint(t, base)
	}
	if t.TLS.Wrap == openvpn.WrapCrypt {
		p.set(base+" tls crypt-key", t.objectName("-crypt"))
	}
	if t.TLS.MinVersion >= tls.VersionTLS13 {
		p.set(base+" tls tls-version-min", "1.3")
	}
}

// fingerprint makes the router pin the gateway's certificate. If the fingerprint is unknown, comments say how to get it.
func (p *printer) fingerprint(t *Tunnel, base string) {
	if t.Fingerprint != "" {
		p.set(base+" tls peer-fingerprint", t.Fingerprint)
		return
	}
	p.note("The gateway's certificate could not be read. This prints what belongs in place of FINGERPRINT:")
	p.note("  openssl x509 -in %s -noout -fingerprint -sha256", t.TLS.Cert)
	p.note("set %s tls peer-fingerprint FINGERPRINT", base)
}

// authority writes the CA certificate that issued the gateway's certificate, as the pki object with the given name.
// An object of VyOS holds one certificate, so authority takes the first certificate of the file.
func (p *printer) authority(t *Tunnel, name string) {
	block, _ := pem.Decode(t.CA)
	if block == nil {
		p.note("The CA certificate could not be read. The lines of %s between BEGIN and END, joined, belong in place of CERTIFICATE:", t.TLS.CA)
		p.note("set pki ca %s certificate CERTIFICATE", name)
		return
	}
	if countCertificates(t.CA) > 1 {
		p.note("%s has more than one certificate; this is the first. It must be the one that signed the gateway's.", t.TLS.CA)
	}
	p.set("pki ca "+name+" certificate", base64Of(block.Bytes))
}

// base64Of returns a certificate as the section pki has it: the PEM body in one line.
func base64Of(der []byte) string {
	var b strings.Builder
	for line := range strings.Lines(string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))) {
		if !strings.HasPrefix(line, "-----") {
			b.WriteString(strings.TrimSpace(line))
		}
	}
	return b.String()
}

// tlsFiles writes the TLS settings of VyOS 1.2 and 1.3, which keep certificates in files. These versions cannot verify a
// peer by its fingerprint, so a self-signed certificate of the gateway serves as the router's CA.
func (p *printer) tlsFiles(t *Tunnel, base, role string) {
	file := authDir + t.objectName("")
	authority, what := t.TLS.CA, "the CA of the gateway's certificate"
	if authority == "" {
		authority, what = t.TLS.Cert, "the gateway's certificate if it signed itself, else that of its CA"
	}
	p.note("Files on the router (scp, then sudo install -m 600):")
	p.note("  %s-ca.crt  %s (%s of the gateway)", file, what, authority)
	p.note("  %s.crt, %s.pem  the router's own certificate and key", file, file)
	if len(t.TLS.PeerFingerprints) > 0 {
		p.note("  The gateway knows it by its fingerprint: openssl x509 -in %s.crt -noout -fingerprint -sha256", file)
	}
	p.set(base+" tls ca-cert-file", file+"-ca.crt")
	p.set(base+" tls cert-file", file+".crt")
	p.set(base+" tls key-file", file+".pem")
	if role == "passive" {
		p.note("  %s-dh.pem  openssl dhparam -out %s-dh.pem 2048", file, file)
		p.set(base+" tls dh-file", file+"-dh.pem")
	}
	if t.TLS.Wrap == openvpn.WrapCrypt {
		p.set(base+" tls crypt-file", authDir+t.objectName("-crypt.key"))
	}
}

// countCertificates counts the certificates of a PEM text.
func countCertificates(text []byte) int {
	return bytes.Count(text, []byte("-----BEGIN CERTIFICATE-----"))
}
