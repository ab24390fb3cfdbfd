package serverconf

import (
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"math/bits"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// peerChecks are the demands on the certificate of a client, besides its chain and the CRL.
type peerChecks struct {
	name, namePrefix string // verify-x509-name: the common name, or its beginning; empty accepts any name
	// keyUsages are the masks of remote-cert-ku, with the bits in the order of the certificate's encoding.
	// The certificate must have all bits of one mask.
	keyUsages  []uint8
	usage      x509.ExtKeyUsage // remote-cert-eku: the extended key usage that the certificate needs; zero demands none
	minRSABits int              // tls-cert-profile: the smallest RSA key in the chain
	revokedDir string           // "crl-verify DIR dir": a directory with a file for each revoked serial number
}

// readPeerChecks reads the options that restrict the certificates of clients. Verify applies them.
func (r *reader) readPeerChecks() {
	p := &r.server.peers
	r.allowOnly("verify-client-cert", "require")
	r.allowOnly("ns-cert-type", "client") // the TLS library of OpenVPN checks that purpose anyway
	usage := x509.ExtKeyUsageClientAuth
	if t := r.server.Tunnel; t != nil && t.Role == openvpn.TLSClient {
		usage = x509.ExtKeyUsageServerAuth
		r.allowOnly("remote-cert-tls", "server")
		r.allowOnly("remote-cert-eku", "TLS Web Server Authentication", "1.3.6.1.5.5.7.3.1")
	} else {
		r.allowOnly("remote-cert-tls", "client")
		r.allowOnly("remote-cert-eku", "TLS Web Client Authentication", "1.3.6.1.5.5.7.3.2")
	}
	if o := r.last("tls-cert-profile"); o.arg(0) == "insecure" {
		r.refuse(o, "this profile admits certificates that are signed with SHA-1 or MD5, which meshd cannot verify",
			"sign those certificates again with SHA-256 and remove the line")
	} else {
		r.allowOnly("tls-cert-profile", "legacy", "preferred")
	}
	if o := r.last("x509-username-field"); o.isSet() && !strings.EqualFold(strings.Join(o.Args, " "), "CN") {
		r.refuse(o, "meshd names a client only by its common name", "")
	}
	r.server.RemoteCertTLS = r.has("remote-cert-tls")
	if r.has("remote-cert-eku") {
		p.usage = usage
	}
	if r.last("tls-cert-profile").arg(0) == "preferred" {
		p.minRSABits = 2048
	}
	if o := r.last("remote-cert-ku"); o.isSet() {
		for _, word := range o.Args {
			usage, err := strconv.ParseUint(strings.TrimPrefix(word, "0x"), 16, 8)
			if err != nil || usage == 0 {
				r.refuseValue(o, word)
			}
			p.keyUsages = append(p.keyUsages, uint8(usage))
		}
		if len(o.Args) == 0 {
			p.keyUsages = []uint8{0} // the certificate must have a key usage, but any usage will do
		}
	}
	switch o := r.last("verify-x509-name"); {
	case !o.isSet(): // any name is accepted
	case o.arg(1) == "name" && o.Args[0] != "":
		p.name = o.Args[0]
	case o.arg(1) == "name-prefix":
		p.namePrefix = o.Args[0]
	default:
		r.refuse(o, "meshd compares only the common name", `use the type "name"`)
	}
}

// Verify checks a client's certificate chain against the options that readPeerChecks has read (verify_peer_cert in
// ssl_verify.c). chain[0] is the client's own certificate. Verify checks neither the signatures nor the CRL file.
func (s *Server) Verify(chain []*x509.Certificate) error {
	p := s.peers
	leaf := chain[0]
	name := leaf.Subject.CommonName
	usage := bits.Reverse8(uint8(leaf.KeyUsage)) // crypto/x509 numbers the bits in the opposite order
	hasUsage := func(wanted uint8) bool { return usage != 0 && usage&wanted == wanted }
	switch {
	case p.name != "" && name != p.name, !strings.HasPrefix(name, p.namePrefix):
		return fmt.Errorf("verify-x509-name does not match %q", name)
	case p.keyUsages != nil && !slices.ContainsFunc(p.keyUsages, hasUsage):
		return errors.New("remote-cert-ku does not match the key usage")
	case p.usage != 0 && !slices.Contains(leaf.ExtKeyUsage, p.usage):
		return errors.New("remote-cert-eku does not match the extended key usage")
	}
	for _, c := range chain {
		if key, isRSA := c.PublicKey.(*rsa.PublicKey); isRSA && key.N.BitLen() < p.minRSABits {
			return fmt.Errorf("tls-cert-profile refuses the RSA key of %d bits", key.N.BitLen())
		}
		if err := p.checkSerial(c); err != nil {
			return err
		}
	}
	return nil
}

// checkSerial returns an error if revokedDir has a file for the certificate's serial number (verify_check_crl_dir).
// Unlike OpenVPN, it admits no client while the directory cannot be read.
func (p peerChecks) checkSerial(c *x509.Certificate) error {
	if p.revokedDir == "" {
		return nil
	}
	_, err := os.Stat(filepath.Join(p.revokedDir, c.SerialNumber.String()))
	if err == nil {
		return fmt.Errorf("%q is %w", c.Subject, openvpn.ErrRevoked)
	}
	// A missing file means "not revoked" only if the directory itself exists.
	if errors.Is(err, fs.ErrNotExist) {
		_, err = os.Stat(p.revokedDir)
	}
	return err
}
