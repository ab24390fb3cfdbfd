package conf

import (
	"bytes"
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
)

// ReadCRLs reads the revocation lists of an entry, if it has any. It needs the Keys that Load read.
func (o *OpenVPN) ReadCRLs() ([]*x509.RevocationList, error) {
	var path, inline string
	if o.Server != nil {
		path, inline = o.Server.CRL, o.Server.InlineCRL
	} else if o.End != nil && o.End.File != nil {
		path, inline = o.End.File.CRL, o.End.File.InlineCRL
	}
	if inline != "" {
		return parseCRLs(pemLines([]byte(inline)), o.Keys.authorities)
	}
	if path == "" {
		return nil, nil
	}
	text, err := serverconf.ReadFile(path)
	if err != nil {
		return nil, err
	}
	lists, err := parseCRLs(text, o.Keys.authorities)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return lists, nil
}

// parseCRLs returns the CRLs of a PEM text. It fails unless each CRL is complete and signed by one of the authorities.
func parseCRLs(text []byte, authorities []*x509.Certificate) (lists []*x509.RevocationList, _ error) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		list, err := parseCRL(block.Bytes)
		if err != nil {
			return nil, err
		}
		signed := func(ca *x509.Certificate) bool {
			return bytes.Equal(ca.RawSubject, list.RawIssuer) && list.CheckSignatureFrom(ca) == nil
		}
		if !slices.ContainsFunc(authorities, signed) {
			return nil, fmt.Errorf("no certificate of tls.ca has signed the CRL of %q", list.Issuer)
		}
		lists = append(lists, list)
	}
	// pem.Decode skips a damaged or truncated block, so the number of CRLs must equal the number of BEGIN lines.
	if len(lists) == 0 || len(lists) != bytes.Count(text, []byte("-----BEGIN")) {
		return nil, errors.New("not a complete CRL in PEM form")
	}
	return lists, nil
}

// signedCRL is the CertificateList of RFC 5280, section 5.1.
type signedCRL struct{ TBS, Algorithm, Signature asn1.RawValue }

// crlVersion2 is the first field of a TBSCertList in DER. Version 1 lacks the field.
const crlVersion2 = "\x02\x01\x01"

// parseCRL is x509.ParseRevocationList, but also reads version 1. openssl ca makes that version if a CRL has no
// extensions, and package x509 refuses it. parseCRL therefore inserts the version field and parses the result.
// It then restores the original bytes, because the signature covers those.
func parseCRL(der []byte) (*x509.RevocationList, error) {
	var crl signedCRL
	_, err := asn1.Unmarshal(der, &crl)
	hasVersion := bytes.HasPrefix(crl.TBS.Bytes, []byte{asn1.TagInteger})
	if err != nil || hasVersion {
		return x509.ParseRevocationList(der)
	}
	signed := crl.TBS.FullBytes
	crl.TBS.FullBytes = nil // Marshal then encodes Bytes
	crl.TBS.Bytes = append([]byte(crlVersion2), crl.TBS.Bytes...)
	converted, err := asn1.Marshal(crl)
	if err != nil {
		return nil, err
	}
	list, err := x509.ParseRevocationList(converted)
	if err != nil {
		return nil, err
	}
	list.Raw = der
	list.RawTBSRevocationList = signed
	return list, nil
}

// ReadLeases reads the addresses that OpenVPN has given to the clients. As in OpenVPN, a missing file means no leases.
func (s *Server) ReadLeases() (map[string]netip.Addr, error) {
	text, err := serverconf.ReadFile(s.Leases)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return ParseLeases(s.Leases, string(text))
}

// ParseLeases reads the lines NAME,IPV4[,IPV6] of OpenVPN's ifconfig-pool-persist. A name may contain commas.
func ParseLeases(file, text string) (map[string]netip.Addr, error) {
	leases := make(map[string]netip.Addr)
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' || line[0] == ';' {
			continue
		}
		fields := strings.Split(line, ",")
		ipv4At := len(fields) - 1 // the fields before the IPv4 address are the name
		if ipv4At > 1 && !strings.Contains(fields[ipv4At], ".") {
			ipv4At-- // the last field is IPV6
		}
		addr, _ := netip.ParseAddr(strings.TrimSpace(fields[ipv4At])) // an error gives an address that is not Is4
		if ipv4At == 0 || !addr.Is4() {
			return nil, fmt.Errorf("%s:%d: not NAME,ADDRESS", file, i+1)
		}
		name := strings.ReplaceAll(strings.Join(fields[:ipv4At], ","), "/", "_") // as the key "name" of a client has it
		leases[name] = addr
	}
	return leases, nil
}
