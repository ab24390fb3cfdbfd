package host

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"slices"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
)

// KeyError reports a host key that is unknown, changed or revoked.
type KeyError struct {
	Address     string // as known_hosts has it: with a port if that is not 22
	Fingerprint string // of the key that it showed, with its type
	// Known is where another key of the same address stands, as FILE:LINE. It is
	// empty if none is known.
	Known string
	// Revoked says that exactly this key is marked as one not to be trusted.
	Revoked bool
	Fix     string // what to type, after comparing fingerprints
	// Damaged are the lines, as FILE:LINE, that cannot be parsed and might have held this key.
	Damaged []string
}

// Changed says that another key than before was shown.
func (e *KeyError) Changed() bool { return e.Known != "" }

// Error says what is wrong and what to type.
func (e *KeyError) Error() string {
	switch {
	case e.Revoked:
		return fmt.Sprintf("host key of %s is revoked (%s)", e.Address, e.Fingerprint)
	case e.Changed():
		return fmt.Sprintf("host key of %s has changed: it shows %s, but %s has another one; this may be a man-in-the-middle attack. If the machine was reinstalled: %s",
			e.Address, e.Fingerprint, e.Known, e.Fix)
	}
	if len(e.Damaged) > 0 {
		return fmt.Sprintf("host key of %s is not known: it shows %s, and %s cannot be read. Compare the key on the machine, then: %s", e.Address, e.Fingerprint, e.Damaged[0], e.Fix)
	}
	return fmt.Sprintf("host key of %s is not known: it shows %s. Compare this on the machine, then: %s", e.Address, e.Fingerprint, e.Fix)
}

// hostKeys are the known keys of hosts.
type hostKeys struct {
	known       ssh.HostKeyCallback
	file        string // where new keys belong
	authorities bool   // some lines are those of certificate authorities
	damaged     []string
	add         string // the command that adds the key of the machine
}

const globalKnownHosts = "/etc/ssh/ssh_known_hosts"

// knownHosts reads the files of known keys. One that is not there is empty.
func (h *SSH) knownHosts() (*hostKeys, error) {
	k := &hostKeys{file: h.path(h.config.KnownHosts)}
	files := []string{k.file}
	if k.file == "" {
		k.file = h.path("~/.ssh/known_hosts")
		files = []string{k.file, globalKnownHosts}
	}
	_, port, _ := net.SplitHostPort(h.address()) // it was just joined
	k.add = h.addKeyCommand(target{user: h.user(), hostname: h.config.Address, port: port, knownHosts: k.file, indirect: h.config.Via != nil})
	var present []string
	var texts [][]byte
	for _, f := range files {
		b, err := os.ReadFile(f)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("known host keys: %w", err)
		}
		if text, err := plaintext.Decode(b); err == nil { // otherwise a comment contains binary data
			b = text
		}
		k.authorities = k.authorities || bytes.Contains(b, []byte("@cert-authority"))
		present, texts = append(present, f), append(texts, b)
	}
	lines, err := readKnownLines(present, texts)
	if err != nil {
		return nil, fmt.Errorf("known host keys: %w", err)
	}
	k.known, k.damaged = lines.check(), lines.damaged
	return k, nil
}

// check is the callback of the handshake.
func (k *hostKeys) check(address string, remote net.Addr, key ssh.PublicKey) error {
	err := k.known(address, remote, key)
	if err == nil {
		return nil
	}
	e := &KeyError{Address: knownhosts.Normalize(address), Fingerprint: key.Type() + " " + ssh.FingerprintSHA256(key)}
	if _, ok := errors.AsType[*knownhosts.RevokedError](err); ok {
		e.Revoked = true
		return e
	}
	other, ok := errors.AsType[*knownhosts.KeyError](err)
	if !ok {
		return fmt.Errorf("host key of %s: %w", e.Address, err)
	}
	e.Fix, e.Damaged = k.add, k.damaged
	if len(other.Want) > 0 {
		e.Known = fmt.Sprintf("%s:%d", other.Want[0].Filename, other.Want[0].Line)
		e.Fix = Quote("ssh-keygen", "-f", other.Want[0].Filename, "-R", e.Address) + " && " + e.Fix
	}
	return e
}

// algorithms are those that a known key of the address can answer. Without them
// a server would choose, and could show a key that is not the one we know. It is
// empty, which means all, if no key is known.
func (k *hostKeys) algorithms(address string) []string {
	probe, ok := errors.AsType[*knownhosts.KeyError](k.known(address, &net.TCPAddr{IP: net.IPv4zero}, noKey{}))
	if !ok {
		return nil
	}
	var plain, certified []string
	for _, w := range probe.Want {
		for _, a := range signatures(w.Key.Type()) {
			if !slices.Contains(plain, a) {
				plain = append(plain, a)
			}
		}
	}
	if k.authorities && len(plain) > 0 {
		certified = []string{
			ssh.CertAlgoED25519v01, ssh.CertAlgoECDSA256v01, ssh.CertAlgoECDSA384v01, ssh.CertAlgoECDSA521v01,
			ssh.CertAlgoRSASHA512v01, ssh.CertAlgoRSASHA256v01,
		}
	}
	return append(certified, plain...)
}

// signatures returns the signature algorithms of a key type, except those that use SHA-1.
func signatures(keyType string) []string {
	if keyType == ssh.KeyAlgoRSA {
		return []string{ssh.KeyAlgoRSASHA512, ssh.KeyAlgoRSASHA256}
	}
	return []string{keyType}
}

// noKey matches no host. The error of checking it lists the known keys.
type noKey struct{}

func (noKey) Type() string                        { return "none" }
func (noKey) Marshal() []byte                     { return []byte("none") }
func (noKey) Verify([]byte, *ssh.Signature) error { return errors.New("no key") }
