package conf

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// Keys is the content of the key files of an attachment, as Load found it. It
// prints as [redacted].
type Keys struct {
	Static      openvpn.StaticKey  // the shared key of mode static
	Certificate tls.Certificate    // the gateway's certificate and private key for this attachment
	CAs         *x509.CertPool     // the CAs that verify peers; nil if the entry has only fingerprints
	Wrap        openvpn.StaticKey  // the key of tls-auth or tls-crypt
	CryptV2     openvpn.CryptV2Key // the server key of tls-crypt-v2

	authorities []*x509.Certificate // the certificates in CAs
	chain       []*x509.Certificate // the gateway's certificate and its issuers, as far as they are known
	chainError  error               // set if a CA has the name of an issuer in chain, but has not made the signature
	// sum is a digest of all key files. It changes with the content of any of them.
	sum [sha256.Size]byte
}

// Format writes [redacted] for every verb.
func (k Keys) Format(f fmt.State, _ rune) { io.WriteString(f, "[redacted]") }

// Equal reports whether both came from files of the same content.
func (k Keys) Equal(other Keys) bool { return k.sum == other.sum }

// maxKeyFile is the size of the largest key file in bytes. It covers the limit of package openvpn, and has room for a
// chain of certificates.
const maxKeyFile = 64 << 10

// readKeys reads the key files of an entry into a.Keys, and reports what is wrong with them.
func (p *parser) readKeys(a *attachment) {
	if a.Original() != nil { // TakeServerFile has read the keys that the OpenVPN file names
		return
	}
	var all bytes.Buffer // keyFile appends each file, as the input of Keys.sum
	if a.Mode == ModeStatic {
		a.Keys.Static = p.staticKey(a, "key", a.Key, &all)
	}
	if t := a.TLS; t != nil && a.Mode != ModeStatic {
		p.certificate(a, &all)
		if t.CA != "" {
			p.authorities(a, &all)
		}
		// A weak signature in the own chain is no fault here: the peers may have stronger signatures, or be known by
		// their fingerprints.
		_ = a.Keys.completeChain()
		if t.WrapKey != "" {
			a.Keys.Wrap = p.staticKey(a, "tls.wrapKey", t.WrapKey, &all)
		}
	}
	if a.Server != nil {
		p.readServerKeys(a, &all)
	}
	a.Keys.sum = sha256.Sum256(all.Bytes())
}

// staticKey reads an OpenVPN static key from the file at path. key is the YAML key that gives the path.
func (p *parser) staticKey(a *attachment, key, path string, all *bytes.Buffer) openvpn.StaticKey {
	text, ok := p.keyFile(a, key, path, secretFile, all)
	if !ok {
		return openvpn.StaticKey{}
	}
	k, err := openvpn.ParseStaticKey(text)
	if err != nil {
		p.Fault(a.at(key), fmt.Sprintf("%s: %v", path, err), "the file that openvpn --genkey makes")
	}
	return k
}

// certificate reads the files of tls.cert and tls.key into a.Keys.
func (p *parser) certificate(a *attachment, all *bytes.Buffer) {
	cert, certRead := p.keyFile(a, "tls.cert", a.TLS.Cert, anyFileMode, all)
	key, keyRead := p.keyFile(a, "tls.key", a.TLS.Key, secretFile, all)
	if !certRead || !keyRead {
		return
	}
	if isEncrypted(key) {
		p.Fault(a.at("tls.key"), a.TLS.Key+": "+errEncrypted.Error(),
			"an unencrypted key: openssl pkey -in "+filepath.Base(a.TLS.Key)+" -out NEW")
		return
	}
	if err := a.Keys.setCertificate(cert, key); err != nil {
		p.Fault(a.at("tls.cert"), fmt.Sprintf("%s with %s: %v", a.TLS.Cert, a.TLS.Key, err), wantKeyPair)
	}
}

const wantKeyPair = "a certificate in PEM form and its private key"

var errEncrypted = errors.New("is encrypted, and the daemon cannot prompt for a passphrase")

func (k *Keys) setCertificate(cert, key []byte) error {
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return errors.New(strings.TrimPrefix(err.Error(), "tls: "))
	}
	k.Certificate = pair
	return nil
}

// authorities reads the file of tls.ca into a.Keys.
func (p *parser) authorities(a *attachment, all *bytes.Buffer) {
	text, ok := p.keyFile(a, "tls.ca", a.TLS.CA, anyFileMode, all)
	if !ok {
		return
	}
	if err := a.Keys.setAuthorities(text); err != nil {
		p.Fault(a.at("tls.ca"), fmt.Sprintf("%s: %v", a.TLS.CA, err), "certificates in PEM form")
	}
}

func (k *Keys) setAuthorities(text []byte) error {
	certs, err := parseAuthorities(text)
	if err != nil {
		return err
	}
	k.authorities = certs
	k.CAs = x509.NewCertPool()
	for _, cert := range certs {
		k.CAs.AddCert(cert)
	}
	return nil
}

// parseAuthorities returns the certificates of a PEM text. It fails if any certificate is invalid, or if there is none.
func parseAuthorities(text []byte) (certs []*x509.Certificate, _ error) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("certificate %d: %w", len(certs)+1, err)
		}
		certs = append(certs, cert)
	}
	if len(certs) == 0 {
		return nil, errors.New("no certificate in it")
	}
	return certs, nil
}

// keyFile reads one key file of an entry. key is the YAML key that gives the path, such as "tls.ca". keyFile appends the
// content to all, from which readKeys computes Keys.sum.
// If the file cannot be read, keyFile records a fault and returns false. It also returns false for an empty path.
func (p *parser) keyFile(a *attachment, key, path string, secret bool, all *bytes.Buffer) ([]byte, bool) {
	if path == "" {
		return nil, false // the key is optional, or its absence is a fault already
	}
	text, problem, want := readFile(path, secret)
	if problem != "" {
		p.Fault(a.at(key), path+": "+problem, want)
		return nil, false
	}
	fmt.Fprintf(all, "%s %d\n", key, len(text))
	all.Write(text)
	return text, true
}

// The values of the parameter secret of readFile and keyFile.
const (
	secretFile  = true  // only the owner may have access to the file
	anyFileMode = false // other users may have access too
)

// readFile reads a small text file, such as a key, and normalises its encoding and its lines. If secret is set, only the
// owner may have access to the file. After a failure, problem and want are the two parts of a fault.
func readFile(path string, secret bool) (text []byte, problem, want string) {
	want = "the path of a file, absolute or from the directory of this configuration"
	f, err := os.Open(path)
	if err != nil {
		return nil, withoutPath(err), want
	}
	defer f.Close()
	info, err := f.Stat()
	switch {
	case err != nil:
		return nil, withoutPath(err), want
	case !info.Mode().IsRegular():
		return nil, "is not a regular file", want
	case secret && info.Mode().Perm()&0o077 != 0:
		return nil, fmt.Sprintf("mode %04o gives other users access to the key", info.Mode().Perm()), "mode 0600: chmod 600 " + filepath.Base(path)
	}
	raw, err := io.ReadAll(io.LimitReader(f, maxKeyFile+1))
	switch {
	case err != nil:
		return nil, withoutPath(err), want
	case len(raw) > maxKeyFile:
		return nil, fmt.Sprintf("is larger than %d bytes", maxKeyFile), "a key file"
	}
	text, err = plaintext.Decode(raw)
	switch {
	case err == nil:
		return pemLines(text), "", ""
	case bytes.Contains(raw, []byte("-----BEGIN ")):
		return raw, "", "" // names beside the keys may be in any encoding
	}
	return nil, "is binary (DER or PKCS#12), not text", "PEM; convert it with openssl x509, openssl pkey or openssl pkcs12"
}

// pemLines removes the white space that pasting puts around the lines of text. The boundaries of PEM have to begin a
// line and to end it (RFC 7468, section 3).
func pemLines(text []byte) []byte {
	var b bytes.Buffer
	for line := range strings.Lines(plaintext.Spaces(string(text))) {
		b.WriteString(strings.Trim(line, " \t\n") + "\n")
	}
	return b.Bytes()
}

// isEncrypted reports whether a private key can be read only with a passphrase.
// PKCS #8 says so in the type of the PEM block, and OpenSSL's older form in a header.
func isEncrypted(key []byte) bool {
	for block, rest := pem.Decode(key); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "ENCRYPTED PRIVATE KEY" || strings.Contains(block.Headers["Proc-Type"], "ENCRYPTED") {
			return true
		}
	}
	return false
}

// withoutPath returns the message of err without the path, which the fault names already.
func withoutPath(err error) string {
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return pathErr.Err.Error()
	}
	return err.Error()
}
