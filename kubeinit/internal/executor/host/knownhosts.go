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
	Address     string // in the form of known_hosts, which has a port only if the port is not 22
	Fingerprint string // the type and the fingerprint of the key that the server presented
	// Known is the FILE:LINE of a different key for the same address. It is empty if no such key is known.
	Known string
	// Revoked says that known_hosts marks the presented key as revoked.
	Revoked bool
	Fix     string // the command that the user runs after comparing the fingerprints
	// Damaged are the lines, as FILE:LINE, that cannot be parsed and might have held this key.
	Damaged []string
}

// Changed reports whether the server presented a key that differs from its known key.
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

// hostKeys verifies a server's key for the built-in client. It accepts only a key that the known_hosts files vouch for,
// and never adds a key itself. Instead, its error has the command with which the user adds the key.
type hostKeys struct {
	known          ssh.HostKeyCallback // checks a key against the known_hosts files
	file           string              // the file to which the user should add new keys
	hasAuthorities bool                // the files have @cert-authority lines
	damaged        []string            // FILE:LINE of each malformed line
	addCommand     string              // the shell command that adds the machine's key to file
}

const globalKnownHosts = "/etc/ssh/ssh_known_hosts"

// knownHosts reads the known_hosts files. A missing file counts as empty.
func (h *SSH) knownHosts() (*hostKeys, error) {
	k := &hostKeys{file: h.expandHome(h.config.KnownHosts)}
	files := []string{k.file}
	if k.file == "" {
		k.file = h.expandHome("~/.ssh/known_hosts")
		files = []string{k.file, globalKnownHosts}
	}
	_, port, _ := net.SplitHostPort(h.address()) // cannot fail, because address uses JoinHostPort
	// For a host behind a jump host (indirect), the command uses ssh instead of ssh-keyscan.
	k.addCommand = h.addKeyCommand(target{
		user: h.user(), hostname: h.config.Address, port: port, knownHosts: k.file, indirect: h.config.Via != nil,
	})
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
		// Convert the text to plain UTF-8. A file that Decode refuses, such as one with binary data in a comment, is used as it is.
		if text, err := plaintext.Decode(b); err == nil {
			b = text
		}
		k.hasAuthorities = k.hasAuthorities || bytes.Contains(b, []byte("@cert-authority"))
		present = append(present, f)
		texts = append(texts, b)
	}
	lines, err := readKnownLines(present, texts)
	if err != nil {
		return nil, fmt.Errorf("known host keys: %w", err)
	}
	k.known = lines.callback()
	k.damaged = lines.damaged
	return k, nil
}

// check is the ssh.HostKeyCallback. It returns a *KeyError for a key that is unknown, changed or revoked.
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
	mismatch, ok := errors.AsType[*knownhosts.KeyError](err)
	if !ok {
		return fmt.Errorf("host key of %s: %w", e.Address, err)
	}
	e.Fix = k.addCommand
	e.Damaged = k.damaged
	if len(mismatch.Want) > 0 { // the address has another known key, which the user must remove first
		old := mismatch.Want[0]
		e.Known = fmt.Sprintf("%s:%d", old.Filename, old.Line)
		e.Fix = Quote("ssh-keygen", "-f", old.Filename, "-R", e.Address) + " && " + e.Fix
	}
	return e
}

// algorithms returns the host key algorithms that fit the known keys of the address. Without this limit, the server
// could present a key of another type than the known key. If no key is known, the result is empty, which allows all.
func (k *hostKeys) algorithms(address string) []string {
	// Package knownhosts has no lookup. Checking a key that cannot match yields an error that lists the known keys in Want.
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
	// With a @cert-authority line, the server may also present a certificate. Without a known key, the result must stay empty.
	if k.hasAuthorities && len(plain) > 0 {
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
